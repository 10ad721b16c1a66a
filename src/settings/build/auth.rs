// SPDX-License-Identifier: Apache-2.0
//! Settings of authentication: the mode, the source of credentials and the list.

use super::Builder;
use crate::settings::AuthSettings;
use crate::settings::choices::{AuthSource, AuthWay, CertificateUser};
use crate::settings::parts::Part;
use crate::settings::value::Value;

impl Builder<'_> {
    pub(super) fn auth(&mut self) -> AuthSettings {
        let values = self.values;
        let way = AuthWay::nth(values.choice("auth.way").unwrap_or_default());
        let source = AuthSource::nth(values.choice("auth.datasource").unwrap_or_default());
        let source_file = values.path("auth.conf-path");
        let mut of_listeners = self
            .listeners
            .iter()
            .filter_map(|(_, block)| block.choice("mqtt.listeners[].auth"));
        let is_on_for_a_listener = of_listeners.any(|way| AuthWay::nth(way) != AuthWay::Anonymous);
        if way == AuthWay::Anonymous {
            for name in [
                "auth.datasource",
                "auth.conf-path",
                "auth.blacklist-path",
                "auth.certificate-user",
            ] {
                // the first choice of each is its "none"
                if let Some(named) = values.named(name)
                    && named.value != Value::Choice(0)
                    && !is_on_for_a_listener
                {
                    let text = format!(
                        "{} does nothing while clients are anonymous (auth-way 0)",
                        named.origin
                    );
                    self.warn(text);
                }
            }
        } else if let Some(named) = values.named("auth.way") {
            if !self.parts.has(Part::AccessControl) {
                // told with the other parts
            } else if source == AuthSource::Free {
                self.problems.push(named.origin.problem(
                    "needs a source of credentials; name one with --auth-ds and --auth-path",
                ));
            } else if source_file.is_none() {
                self.problems.push(
                    named.origin.problem(
                        "needs the file that describes its source; name it with --auth-path",
                    ),
                );
            }
        }
        AuthSettings {
            way,
            source,
            source_file,
            users_optional: values.bool("auth.users-optional"),
            blacklist_file: values.path("auth.blacklist-path"),
            certificate_user: CertificateUser::nth(
                values.choice("auth.certificate-user").unwrap_or_default(),
            ),
        }
    }
}
