// SPDX-License-Identifier: Apache-2.0
//! The `auth`, `sources` and `tenant` of each listener.

use std::sync::Arc;

use corqtt_settings::{AuthWay, ExtendedSettings};
use corqtt_shards::Listener;

#[derive(Debug)]
struct Own {
    /// `None`: the `auth-mode` of the source's file applies.
    auth: Option<AuthWay>,
    sources: Option<Vec<usize>>,
    tenant: Option<String>,
    asks_for_certificate: bool,
}

/// By a listener's place in the shards' configuration.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listeners(Arc<[Own]>);

impl Listeners {
    pub(crate) fn new(settings: &ExtendedSettings, bound: &[Listener]) -> Self {
        let default = Some(settings.auth.way).filter(|way| *way == AuthWay::Anonymous);
        let named = |bound: &Listener| settings.listeners.iter().find(|named| named.id == bound.id);
        let own = |bound: &Listener| Own {
            auth: named(bound).and_then(|named| named.auth.or(default)),
            asks_for_certificate: named(bound)
                .and_then(|named| named.socket.tls())
                .is_some_and(|tls| tls.ca_cert.is_some()),
            sources: settings.sources.of_listeners.get(&bound.id).cloned(),
            tenant: settings.sources.tenants.get(&bound.id).cloned(),
        };
        Self(bound.iter().map(own).collect())
    }

    /// The indexes of the sources that the listener asks; `None`: all.
    pub(crate) fn sources(&self, listener: Option<u16>) -> Option<&[usize]> {
        self.0.get(usize::from(listener?))?.sources.as_deref()
    }

    pub(crate) fn tenant(&self, listener: Option<u16>) -> Option<&str> {
        self.0.get(usize::from(listener?))?.tenant.as_deref()
    }

    pub(crate) fn asks_for_certificate(&self, listener: Option<u16>) -> bool {
        listener
            .and_then(|at| self.0.get(usize::from(at)))
            .is_some_and(|own| own.asks_for_certificate)
    }

    /// Whether the listener allows everything.
    pub(crate) fn is_open(&self, listener: Option<u16>) -> bool {
        self.auth(listener) == Some(AuthWay::Anonymous)
    }

    pub(super) fn auth(&self, listener: Option<u16>) -> Option<AuthWay> {
        self.0.get(usize::from(listener?))?.auth
    }
}
