// SPDX-License-Identifier: Apache-2.0
//! Decides which listeners other machines may reach: only those for which the settings say who may use them.

use super::Builder;
use crate::choices::AuthWay;
use crate::error::Problem;
use crate::value::{Address, Host};
use crate::{AuthSettings, ListenerSettings};

const HOW_TO_OPEN: &str =
    "set auth.way (--auth-way) to username to check logins, or to anonymous to admit everybody";

impl Builder<'_> {
    /// Keeps on loopback each listener that nothing has opened, and warns of those that are open to everybody.
    pub(super) fn limit_exposure(
        &mut self,
        listeners: &mut [ListenerSettings],
        auth: &AuthSettings,
    ) {
        let has_way = auth.way != AuthWay::Anonymous || self.values.named("auth.way").is_some();
        let mode = auth.effective_mode();
        let mut open = Vec::new();
        for listener in listeners {
            let id = &listener.id;
            let asks_certificate = listener
                .socket
                .tls()
                .is_some_and(|tls| tls.ca_cert.is_some());
            let is_anonymous = listener.auth.unwrap_or(mode) == AuthWay::Anonymous;
            let Some(address) = listener.socket.ip_address_mut() else {
                continue;
            };
            if address.is_loopback() || asks_certificate || !is_anonymous {
                continue;
            }
            if !listener.is_named {
                let and_way = if has_way {
                    ""
                } else {
                    " with --auth-way=anonymous"
                };
                let text = format!(
                    "clients are anonymous, so the {id} listener is open to this machine only; --{id}={address}{and_way} opens it to all"
                );
                self.add_notice(log::Level::Info, text);
                *address = Address::loopback(address.port);
            } else if has_way || listener.auth.is_some() {
                open.push(format!("{id} {address}"));
            } else if address.host == Host::All {
                self.warn(format!(
                    "listener {id} ({address}) is open to this machine only, because nothing says who may use it; to open it to others, {HOW_TO_OPEN}"
                ));
                *address = Address::loopback(address.port);
            } else {
                self.problems.push(Problem::new(format!(
                    "listener {id} ({address}) would be open to other machines, but nothing says who may use it; {HOW_TO_OPEN}"
                )));
            }
        }
        if !open.is_empty() {
            self.warn(format!(
                "clients are anonymous: whoever reaches {} may publish and subscribe; check logins (--auth-way), \
                 use a firewall, listen on 127.0.0.1, or ask for client certificates (tls or wss, with mqtt.tls.ca-cert)",
                open.join(", ")
            ));
        }
    }
}
