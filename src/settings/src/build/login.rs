// SPDX-License-Identifier: Apache-2.0
//! The `dashboard` block: who may use the HTTP interface.

use std::path::Path;

use super::Builder;
use crate::{LoginSettings, TlsSettings, TlsVersion};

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
        LoginSettings {
            directory: data_folder.join("dashboard"),
            users_file: values.path("dashboard.users-file"),
            secret_file: values.path("dashboard.secret-file"),
            tokens_file: values.path("dashboard.tokens-file"),
            creates_first_admin: values.bool("dashboard-enable"),
            requires_login: values.bool("dashboard.require-login"),
            has_public_metrics: values.bool("dashboard.public-metrics"),
            allowed_origins: values.texts("dashboard.allowed-origins"),
            tls: tls.map(|(server_cert, server_key)| TlsSettings {
                ca_cert: None,
                server_cert,
                server_key,
                min_version: TlsVersion::Tls12,
                crl: None,
                zero_rtt: false,
            }),
        }
    }
}
