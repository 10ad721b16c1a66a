// SPDX-License-Identifier: Apache-2.0
//! Settings of authentication: the mode, the source of credentials, and the black and white list.

use super::Builder;
use crate::AuthSettings;
use crate::choices::{AuthSource, AuthWay, CertificateUser};

impl Builder<'_> {
    pub(super) fn auth(&mut self) -> AuthSettings {
        let values = self.values;
        let has_list = !values.items("auth.sources").is_empty();
        let way = match values.named("auth.way") {
            None if has_list || self.program.has_login_hook => AuthWay::Username,
            _ => AuthWay::nth(values.choice("auth.way").unwrap_or_default()),
        };
        let source = AuthSource::nth(values.choice("auth.datasource").unwrap_or_default());
        let source_file = values.path("auth.conf-path");
        if let Some(named) = values.named("auth.way")
            && way != AuthWay::Anonymous
            && !has_list
            && !self.program.has_login_hook
        {
            if source == AuthSource::Free {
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
        if let Some(named) = values.named("auth.datasource")
            && self.program.has_login_hook
            && source != AuthSource::Free
            && source_file.is_none()
        {
            self.problems.push(
                named
                    .origin
                    .problem("needs its file; name it with --auth-path"),
            );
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
