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
            _ => values.chosen("auth.way", AuthWay::nth),
        };
        let source = values.chosen("auth.datasource", AuthSource::nth);
        let source_file = values.path("auth.conf-path");
        if way != AuthWay::Anonymous && !has_list && !self.program.has_login_hook {
            if source == AuthSource::Free {
                let text = "needs a source of credentials; name one with --auth-ds and --auth-path";
                self.refuse("auth.way", text);
            } else if source_file.is_none() {
                let text = "needs the file that describes its source; name it with --auth-path";
                self.refuse("auth.way", text);
            }
        }
        if self.program.has_login_hook && source != AuthSource::Free && source_file.is_none() {
            let text = "needs its file; name it with --auth-path";
            self.refuse("auth.datasource", text);
        }
        AuthSettings {
            way,
            source,
            source_file,
            users_optional: values.bool("auth.users-optional"),
            blacklist_file: values.path("auth.blacklist-path"),
            certificate_user: values.chosen("auth.certificate-user", CertificateUser::nth),
        }
    }
}
