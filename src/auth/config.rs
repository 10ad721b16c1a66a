// SPDX-License-Identifier: Apache-2.0
//! The files that `auth.conf-path` and `auth.blacklist-path` name.

use std::path::Path;
use std::time::Duration;

use super::list::List;
use super::source::{self, Source};
use super::{cache, one_line};
use crate::settings::side_file::{self, Block};
use crate::settings::{
    AuthSettings, AuthSource, AuthWay, CertificateUser, Settings, SettingsError,
};

const TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT_MAX_SECS: u64 = 600;

/// Everything that authentication is configured with.
pub(crate) struct Config {
    pub(super) source: SourceFile,
    pub(super) list: List,
    pub(super) certificate_user: CertificateUser,
}

impl Config {
    /// Reads the files, and contacts no server. `None`: authentication is off, and no file is read.
    ///
    /// # Errors
    /// All problems of the files.
    pub(crate) fn read(settings: &Settings) -> anyhow::Result<Option<Self>> {
        let auth = &settings.auth;
        let mut ways = settings
            .listeners
            .iter()
            .filter_map(|listener| listener.auth);
        if auth.way == AuthWay::Anonymous && ways.all(|way| way == AuthWay::Anonymous) {
            return Ok(None);
        }
        let list = auth.blacklist_file.as_deref().map(List::read).transpose();
        let (source, list) = match (SourceFile::read(auth), list) {
            (Ok(source), Ok(list)) => (source, list.unwrap_or_default()),
            (source, list) => {
                let errors = [source.err(), list.err()];
                let errors: Vec<_> = errors.iter().flatten().map(one_line).collect();
                anyhow::bail!("{}", errors.join("; "));
            }
        };
        // the settings read `auth-mode` to choose the default addresses; a pipe is empty the second time
        let is_exposed = settings.listeners.iter().any(|listener| {
            let address = listener.socket.tcp_address();
            !listener.is_named && address.is_some_and(|address| !address.is_loopback())
        });
        anyhow::ensure!(
            !is_exposed || source.auth_mode != AuthWay::Anonymous,
            "the file of --auth-path changed while the broker started; start the broker again"
        );
        Ok(Some(Self {
            source,
            list,
            certificate_user: auth.certificate_user,
        }))
    }

    /// What an operator should know about these files.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = &str> {
        let warnings = self.source.warnings.iter().chain(self.list.warnings());
        warnings.map(String::as_str)
    }

    /// One line for `--check`.
    pub(crate) fn summary(&self) -> String {
        let file = &self.source;
        let (place, auth, acl) = (file.source.place(), file.auth_mode, file.acl_mode);
        format!("{place}, auth-mode {auth}, acl-mode {acl}")
    }
}

/// The file of a source.
pub(super) struct SourceFile {
    /// The key of a login; `Anonymous`: logins are not checked.
    pub(super) auth_mode: AuthWay,
    /// The key of a client's rules; `Anonymous`: every topic is allowed.
    pub(super) acl_mode: AuthWay,
    pub(super) cache: cache::Settings,
    /// Bounds one lookup, and the wait for a password hash.
    pub(super) timeout: Duration,
    pub(super) source: Box<dyn Source>,
    pub(super) warnings: Vec<String>,
}

impl SourceFile {
    pub(super) fn read(settings: &AuthSettings) -> Result<Self, SettingsError> {
        let path = settings.source_file.as_deref();
        let path = path.expect("the settings require a file when authentication is on");
        let build = |root: &mut Block<'_>| Self::build(root, settings, path);
        let may_be_missing = settings.users_optional && settings.source == AuthSource::File;
        let file = if may_be_missing && matches!(path.try_exists(), Ok(false)) {
            side_file::parse(&path.display().to_string(), "", build)?
        } else {
            side_file::read(path, build)?
        };
        Ok(file.expect("a source that cannot be built records a problem"))
    }

    /// Reads the file of a running broker. `checks_logins`: it had a non-zero `auth-mode` at start.
    pub(super) fn read_again(settings: &AuthSettings, checks_logins: bool) -> Result<Self, String> {
        // a file that was truncated is valid, but would delete every user or let everybody in
        if let Some(path) = &settings.source_file
            && path.metadata().is_ok_and(|file| file.len() == 0)
        {
            return Err(format!("{} is empty", path.display()));
        }
        let source = Self::read(settings).map_err(|error| one_line(&error))?;
        if checks_logins && source.auth_mode == AuthWay::Anonymous {
            return Err(
                "auth-mode would become 0, which admits everybody; that needs a restart".into(),
            );
        }
        Ok(source)
    }

    fn build(root: &mut Block<'_>, settings: &AuthSettings, path: &Path) -> Option<Self> {
        let kind = settings.source;
        let (auth_mode, acl_mode) = (kind.mode(root, "auth-mode"), kind.mode(root, "acl-mode"));
        let cache = cache::Settings::read(&mut root.take("cache").block());
        let field = root.take("timeout");
        let timeout = field.duration(TIMEOUT_MAX_SECS).unwrap_or(TIMEOUT);
        if timeout.is_zero() {
            field.refuse("must be longer than 0");
        }
        let mut warnings = mode_warnings(auth_mode, acl_mode, settings);
        let source: Box<dyn Source> = match kind {
            AuthSource::Redis => Box::new(source::Redis::read(root, timeout)?),
            AuthSource::Mysql => Box::new(source::mysql(root, timeout)),
            AuthSource::Postgresql => Box::new(source::postgres(root, timeout)),
            AuthSource::Http => Box::new(source::Http::read(
                root,
                auth_mode,
                acl_mode,
                timeout,
                &mut warnings,
            )?),
            AuthSource::File => Box::new(source::Users::read(root, path, &mut warnings)),
            AuthSource::Jwt => Box::new(source::Jwt::read(root, &mut warnings)?),
            AuthSource::Free => {
                unreachable!("the settings require a source when authentication is on")
            }
        };
        let named = |text| format!("{}: {text}", path.display());
        Some(Self {
            auth_mode,
            acl_mode,
            cache,
            timeout,
            source,
            warnings: warnings.into_iter().map(named).collect(),
        })
    }
}

fn mode_warnings(auth_mode: AuthWay, acl_mode: AuthWay, settings: &AuthSettings) -> Vec<String> {
    use AuthWay::{Anonymous, ClientId, Username};
    let has_certificates = settings.certificate_user != CertificateUser::Off;
    let of_logins = (auth_mode == Anonymous)
        .then_some("auth-mode is 0 or absent, so no password is checked; set it to 1 (user name) or 2 (client id)");
    let of_rules = match (auth_mode, acl_mode) {
        (_, Anonymous) => Some("acl-mode is 0 or absent, so every client may use every topic"),
        // a token holds its own rules
        _ if settings.source == AuthSource::Jwt => None,
        (Username, ClientId) | (ClientId, Username) => Some(
            "auth-mode and acl-mode differ, so a client chooses its rules by a name that no password proves; give both the same value",
        ),
        (_, ClientId) if has_certificates => Some(
            "acl-mode is 2, so a client with a certificate chooses its rules by a client id that the certificate does not prove; set acl-mode to 1",
        ),
        _ => None,
    };
    of_logins
        .into_iter()
        .chain(of_rules)
        .map(str::to_owned)
        .collect()
}
