// SPDX-License-Identifier: Apache-2.0
//! Fits the logins and rules of all listeners into corqtt's one auth source.

use std::path::PathBuf;

use super::directive::Section;
use super::files::Files;
use super::report::Report;
use super::yaml::Map;

/// Whom a listener of mosquitto admits, and with which rules.
#[derive(Clone)]
pub(super) struct Access {
    login: Login,
    acl: Option<PathBuf>,
    /// `None` if the listener asks for no client certificate.
    pub(super) certificate: Option<Certificate>,
}

/// Without passwords, mosquitto treats every client as anonymous, but still applies the rules of the user name that it sends.
#[derive(Clone, Default, PartialEq)]
struct Login {
    passwords: Option<PathBuf>,
    allows_anonymous: bool,
}

/// The role of a required client certificate.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Certificate {
    BesideLogin,
    ReplacesLogin,
}

impl Login {
    fn admits_all(&self) -> bool {
        self.passwords.is_none() && self.allows_anonymous
    }
}

impl Access {
    pub(super) fn read(
        section: &mut Section,
        is_local_only: bool,
        report: &mut Report,
    ) -> anyhow::Result<Self> {
        let mut allows_anonymous = is_local_only;
        if let Some(line) = section.last("allow_anonymous") {
            allows_anonymous = line.switch()?;
            if is_local_only && !allows_anonymous {
                report.note(&line, "corqtt refuses anonymous clients; without a listener, mosquitto may have admitted them");
            }
        }
        let login = Login {
            passwords: section.path("password_file")?,
            allows_anonymous,
        };
        Ok(Self {
            login,
            acl: section.path("acl_file")?,
            certificate: None,
        })
    }

    /// Whether the listener needs no source.
    pub(super) fn is_open(&self) -> bool {
        self.acl.is_none() && self.login().is_some_and(Login::admits_all)
    }

    pub(super) fn admits_nobody(&self) -> bool {
        self.login() == Some(&Login::default())
    }

    /// Whether one source can serve both listeners, each exactly as mosquitto does.
    pub(super) fn fits(&self, other: &Self) -> bool {
        self.acl == other.acl
            && agree(self.login(), other.login())
            && agree(self.certificate, other.certificate)
    }

    fn login(&self) -> Option<&Login> {
        (self.certificate != Some(Certificate::ReplacesLogin)).then_some(&self.login)
    }
}

fn agree<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
    one.zip(other).is_none_or(|(one, other)| one == other)
}

/// Adds the source for listeners that fit each other. The source for no listeners admits nobody.
pub(super) fn add_source(served: &[Access], settings: &mut Map, files: &mut Files) {
    let login = served
        .iter()
        .find_map(Access::login)
        .cloned()
        .unwrap_or_default();
    let acl = served.first().and_then(|access| access.acl.clone());
    let uses_certificates = served.iter().any(|access| access.login().is_none());

    let mut source = Map::default();
    source.set("auth-mode", i64::from(!login.admits_all()));
    // with a password file, a missing ACL file already allows every topic
    let is_unrestricted = uses_certificates && acl.is_none() && login.passwords.is_none();
    source.set("acl-mode", i64::from(!is_unrestricted));
    source.set("allow-anonymous", login.allows_anonymous);
    source.set_some("mosquitto-passwords", login.passwords);
    source.set_some("mosquitto-acl", acl);

    settings.set("auth.way", 1);
    settings.set("auth.datasource", "file");
    settings.set("auth.conf-path", files.add("auth.yml", source.to_string()));
    settings.set_some("auth.certificate-user", uses_certificates.then_some("cn"));
}
