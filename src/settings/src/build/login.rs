// SPDX-License-Identifier: Apache-2.0
//! The `dashboard` block: who may use the HTTP interface.

use std::path::Path;

use super::Builder;
use crate::layers::Values;
use crate::view::View;
use crate::{LoginSettings, TlsSettings};

const CERTIFICATE: &str = "dashboard.tls.server-cert";
const KEY: &str = "dashboard.tls.server-key";

impl Builder<'_> {
    pub(super) fn login(&mut self, data_folder: &Path) -> LoginSettings {
        let values = self.values;
        for (given, other) in [(CERTIFICATE, KEY), (KEY, CERTIFICATE)] {
            if values.path(given).is_some() && values.path(other).is_none() {
                self.refuse(given, format_args!("HTTPS also needs {other}"));
            }
        }
        let tls = values.path(CERTIFICATE).zip(values.path(KEY));
        let requires_login: Option<bool> = values.get("dashboard.require-login");
        let trusts_loopback: Option<bool> = values.get("dashboard.trust-loopback");
        LoginSettings {
            directory: data_folder.join("dashboard"),
            requires_login: requires_login == Some(true),
            trusts_loopback: trusts_loopback.unwrap_or_else(|| requires_login == Some(false)),
            tls: tls.map(|(server_cert, server_key)| TlsSettings {
                server_cert,
                server_key,
                ..View::read(&Values::default())
            }),
            ..View::read(values)
        }
    }
}
