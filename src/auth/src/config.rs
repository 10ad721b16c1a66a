// SPDX-License-Identifier: Apache-2.0
//! The files that `auth.conf-path` and `auth.blacklist-path` name.

mod usage;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corqtt_port::auth::LoginKey;
use corqtt_settings::side_file::{self, Block, Field};
use corqtt_settings::{
    AuthSettings, AuthSource, AuthWay, CertificateTenant, CertificateUser, Settings,
};
use corqtt_topics::acl::{Matching, Rules};
use serde_json::{Value, json};

use super::file_rules::{Warnings, read_rules};
use super::list::List;
use super::login_hook::LoginHook;
use super::passwd::document::Document;
use super::passwd::edit::{self as file, Changes, Entries};
use super::passwd::has_text;
use super::passwd::user::Slot;
use super::password::Scheme;
use super::roles::{Role, Roles};
use super::source::{self, Source};
use super::{cache, one_line};

pub(super) use usage::SourceUsage;

const TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT_MAX_SECS: u64 = 600;
const AUTH_CHOICES: &str =
    "write username or clientid to check passwords, or anonymous to admit everybody";
const ACL_CHOICES: &str =
    "write username or clientid to apply rules, or anonymous to allow every topic";

/// Everything that authentication is configured with.
pub struct Config {
    /// Each with its name.
    pub(super) sources: Vec<(String, SourceFile)>,
    pub(super) primary: usize,
    pub(super) certificate_tenant: CertificateTenant,
    pub(super) list: List,
    pub(super) certificate_user: CertificateUser,
    pub(super) state_dir: PathBuf,
}

impl Config {
    /// Reads the files, and contacts no server. `None`: authentication is off, and no file is read.
    ///
    /// # Errors
    /// All problems of the files.
    pub fn read(settings: &Settings) -> anyhow::Result<Option<Self>> {
        let auth = &settings.auth;
        let mut ways = settings
            .listeners
            .iter()
            .filter_map(|listener| listener.auth);
        if auth.way == AuthWay::Anonymous && ways.all(|way| way == AuthWay::Anonymous) {
            return Ok(None);
        }
        let list = auth.blacklist_file.as_deref().map(List::read).transpose();
        let list = list.map_err(|error| one_line(&error));
        let (mut sources, mut errors) = (Vec::new(), Vec::new());
        for (index, (name, of_source)) in settings.sources.sources.iter().enumerate() {
            let file = SourceFile::read(of_source, settings.conf_dir.as_deref(), None);
            match file.and_then(|file| SourceUsage::new(settings, index).check(file, of_source)) {
                Ok(file) if !file.checks_logins() && settings.sources.sources.len() > 1 => errors.push(format!(
                    "{}: auth-mode is 0, so this source would admit the clients of all others; set it to 1 or 2",
                    SourceFile::path(of_source).display()
                )),
                Ok(file) => sources.push((name.clone(), file)),
                Err(error) => errors.push(error),
            }
        }
        let list = list
            .map_err(|error| errors.push(error))
            .unwrap_or_default()
            .unwrap_or_default();
        for ((_, file), (_, of_source)) in sources.iter().zip(&settings.sources.sources) {
            if errors.is_empty() && list.has_rules() && !file.judges_rules() && !file.names_acl_mode
            {
                let path = SourceFile::path(of_source).display();
                errors.push(format!("{path}: acl-mode is required, since the black and white list has rules; {ACL_CHOICES}"));
            }
        }
        anyhow::ensure!(errors.is_empty(), "{}", errors.join("; "));
        let primary = settings.sources.primary;
        // the settings read `auth-mode` to choose the default addresses; a pipe is empty the second time
        let is_exposed = settings.listeners.iter().any(|listener| {
            let address = listener.socket.tcp_address();
            !listener.is_named && address.is_some_and(|address| !address.is_loopback())
        });
        anyhow::ensure!(
            !is_exposed || sources[primary].1.checks_logins(),
            "the file of --auth-path changed while the broker started; start the broker again"
        );
        Ok(Some(Self {
            sources,
            primary,
            certificate_tenant: settings.sources.certificate_tenant,
            list,
            certificate_user: auth.certificate_user,
            state_dir: state_dir(settings).to_owned(),
        }))
    }

    /// Gives the source that stands for a program's hook that hook.
    pub fn set_hook(&mut self, hook: Box<dyn LoginHook>) {
        let is_hook =
            |file: &&mut SourceFile| matches!(file.source.logins(), source::Logins::Hook(_));
        if let Some(file) = self.sources.iter_mut().map(|(_, file)| file).find(is_hook) {
            file.source = Box::new(source::Hook(Some(hook)));
        }
    }

    /// What an operator should know about these files.
    pub fn warnings(&self) -> impl Iterator<Item = &str> {
        let warnings = self
            .sources
            .iter()
            .flat_map(|(_, file)| &file.warnings)
            .chain(self.list.warnings());
        warnings.map(String::as_str)
    }

    /// What `--check` says about a users file that a cluster shares. `settings` are those that this was read from.
    #[must_use]
    pub fn cluster_notes(&self, settings: &Settings) -> Vec<String> {
        let is_shared = self.sources[self.primary].1.document.is_some();
        let Some(cluster) = settings.cluster.as_ref().filter(|_| is_shared) else {
            return Vec::new();
        };
        let path = SourceFile::path(&settings.sources.sources[self.primary].1).display();
        let file = &self.sources[self.primary].1;
        let has_common = (file.source.files()).is_some_and(|it| !it.common.rules().is_empty());
        let has_definitions = has_common || file.roles().next().is_some();
        let mut notes = Vec::from_iter(has_definitions.then(|| format!(
            "{path}: the cluster shares roles and the top-level acl as it does users, once no node runs 0.7.0 and all files agree in them; until then, edit them in every node's file; afterwards an edit at one member applies to all, but deletes no role that a user has, and the file of a joining node changes neither"
        )));
        notes.extend(cluster.minority_start.then(|| format!(
            "{path}: in spite of minority-start, a node that is new or has lost its raft-dir admits nobody until it has the cluster's users; start it while a majority runs"
        )));
        notes
    }

    /// One line for `--check`.
    pub fn summary(&self) -> String {
        let all: Vec<_> = self
            .sources
            .iter()
            .map(|(_, file)| Self::summary_of(file))
            .collect();
        all.join("; then ")
    }

    fn summary_of(file: &SourceFile) -> String {
        let (place, auth, acl) = (file.source.place(), file.auth_mode, file.acl_mode);
        let anonymous = if file.allows_anonymous {
            ", anonymous clients allowed"
        } else {
            ""
        };
        format!("{place}, auth-mode {auth}, acl-mode {acl}{anonymous}")
    }
}

/// The folder for what authentication keeps across a restart.
pub(super) fn state_dir(settings: &Settings) -> &Path {
    match settings.cluster {
        Some(_) => &settings.raft_dir,
        None => &settings.storage.path,
    }
}

/// The file of a source.
pub(super) struct SourceFile {
    /// The key of a login; `Anonymous`: logins are not checked.
    pub(super) auth_mode: AuthWay,
    /// The key of a client's rules; `Anonymous`: every topic is allowed.
    pub(super) acl_mode: AuthWay,
    /// `acl-mode` is written in the file, not only its default.
    pub(super) names_acl_mode: bool,
    pub(super) cache: cache::Settings,
    /// Bounds one lookup, and the wait for a password hash.
    pub(super) timeout: Duration,
    pub(super) source: Box<dyn Source>,
    /// Clients without a user name are admitted.
    pub(super) allows_anonymous: bool,
    /// Clients without a tenant are refused.
    pub(super) requires_tenant: bool,
    /// `require-tenant` is written in the file.
    pub(super) names_require_tenant: bool,
    /// `None`: their rules are those that the source has under the empty key.
    pub(super) anonymous_rules: Option<Arc<Rules>>,
    pub(super) warnings: Vec<String>,
    /// The files that it names.
    pub(super) paths: Vec<PathBuf>,
    /// What must be the same on all nodes, in the shape of the file. It may hold secrets.
    pub(super) compared: Value,
    /// `Some` if the users are in it.
    document: Option<Arc<Document>>,
}

impl SourceFile {
    pub(super) fn path(settings: &AuthSettings) -> &Path {
        let path = settings.source_file.as_deref();
        path.expect("the settings require a file when authentication is on")
    }

    /// `conf_dir` is the folder of the settings file. The file is not parsed again if it has the text of `known`.
    pub(super) fn read(
        settings: &AuthSettings,
        conf_dir: Option<&Path>,
        known: Option<Arc<Document>>,
    ) -> Result<Self, String> {
        let overrides = &Changes::default();
        let of_document = |document| Self::of_document(settings, conf_dir, document, overrides);
        if settings.source == AuthSource::Free {
            let mode = if settings.way == AuthWay::ClientId {
                2
            } else {
                1
            };
            let of_hook = AuthSettings {
                source_file: Some("the hook".into()),
                ..settings.clone()
            };
            let text = format!("{{auth-mode: {mode}, acl-mode: {mode}}}");
            return Self::parse(&of_hook, conf_dir, &text);
        }
        let path = Self::path(settings);
        if let Some(known) = known.as_ref().filter(|known| has_text(path, known.text())) {
            return of_document(known.clone());
        }
        let may_be_missing = settings.users_optional && settings.source == AuthSource::File;
        let text = match side_file::read_yaml(path) {
            Err(error) if may_be_missing && error.kind() == io::ErrorKind::NotFound => {
                String::new()
            }
            read => read.map_err(|error| format!("cannot read {}: {error}", path.display()))?,
        };
        if settings.source != AuthSource::File {
            return Self::parse(settings, conf_dir, &text);
        }
        let text = Arc::new(text);
        let error = match file::parse(path, text.clone(), known) {
            Ok(document) => return of_document(document),
            Err(error) => format!("{error:#}"),
        };
        // the file has errors, which this names all, or it names mosquitto's files
        let file = Self::parse(settings, conf_dir, &text)?;
        Some(file)
            .filter(|file| !file.paths.is_empty())
            .ok_or(error)
    }

    /// `overrides` count instead of the contents of the users file `document`.
    pub(super) fn of_document(
        settings: &AuthSettings,
        conf_dir: Option<&Path>,
        document: Arc<Document>,
        overrides: &Changes,
    ) -> Result<Self, String> {
        let mut parsed = document.other_keys().clone();
        if let Some(definitions) = &overrides.definitions {
            parsed = parsed.with_keys_of(definitions.parsed().map_err(|error| error.to_string())?);
        }
        let file = Self::of_parsed(
            settings,
            conf_dir,
            parsed,
            document.text(),
            (document.slots(), &overrides.users),
        )?;
        Ok(Self {
            document: Some(document),
            ..file
        })
    }

    fn parse(settings: &AuthSettings, conf_dir: Option<&Path>, text: &str) -> Result<Self, String> {
        let name = Self::path(settings).display().to_string();
        let parsed = side_file::Parsed::new(&name, text).map_err(|error| one_line(&error))?;
        Self::of_parsed(settings, conf_dir, parsed, text, (&[], &Entries::new()))
    }

    /// `parsed` is that of `text`, less the users that are read already. Those come with the entries that count instead.
    fn of_parsed(
        settings: &AuthSettings,
        conf_dir: Option<&Path>,
        parsed: side_file::Parsed,
        text: &str,
        users: (&[Slot], &Entries),
    ) -> Result<Self, String> {
        let file = parsed.read(conf_dir, |root| Self::build(root, settings, users));
        let file = file.map_err(|error| one_line(&error))?;
        let mut file = file.expect("a source that cannot be built records a problem");
        file.compared = match file.source.files() {
            Some(users) => json!({
                "auth-mode": file.auth_mode.name(),
                "acl-mode": file.acl_mode.name(),
                "allow-anonymous": file.allows_anonymous,
                "anonymous-acl": file.anonymous_rules.as_deref().map(sorted),
                "users": users.digests.0,
                "acl": users.digests.1,
            }),
            None => side_file::tree(text).unwrap_or_default(),
        };
        if file.source.files().is_some() && file.roles().next().is_some() {
            let roles = file.roles().map(|(name, Role { rules, options })| {
                json!([
                    name,
                    sorted(rules),
                    options.username_as_client_id,
                    options.publish_rate
                ])
            });
            let roles = Value::from_iter(roles);
            file.compared["roles"] = roles;
        }
        if file.requires_tenant {
            file.compared["require-tenant"] = true.into();
        }
        Ok(file)
    }

    pub(super) fn checks_logins(&self) -> bool {
        self.auth_mode != AuthWay::Anonymous
    }

    pub(super) fn judges_rules(&self) -> bool {
        self.acl_mode != AuthWay::Anonymous
    }

    /// The roles in the file.
    pub(super) fn roles(&self) -> impl Iterator<Item = (&str, &Role)> {
        let roles = match self.source.logins() {
            source::Logins::Token(jwt) => jwt.roles(),
            _ => self.source.files().map(|users| &users.roles),
        };
        roles.into_iter().flat_map(Roles::iter)
    }

    pub(super) const fn take_document(&mut self) -> Option<Arc<Document>> {
        self.document.take()
    }

    fn build(
        root: &mut Block<'_>,
        settings: &AuthSettings,
        users: (&[Slot], &Entries),
    ) -> Option<Self> {
        let path = Self::path(settings);
        let kind = settings.source;
        let names_acl_mode = root.has("acl-mode");
        let (auth_mode, acl_mode) = read_modes(root, kind);
        let cache = cache::Settings::read(&mut root.take("cache").block());
        let field = root.take("timeout");
        let timeout = field.duration(TIMEOUT_MAX_SECS).unwrap_or(TIMEOUT);
        if timeout.is_zero() {
            field.refuse("must be longer than 0");
        }
        let mut warnings = mode_warnings(auth_mode, acl_mode, settings);
        let allows_anonymous = root.take("allow-anonymous").bool().unwrap_or(false);
        // a source that cannot be built ends this function, and a key that is not taken by then counts as unknown
        let require_tenant = root.take("require-tenant");
        let names_require_tenant = require_tenant.is_present();
        let requires_tenant = require_tenant.bool().unwrap_or(false);
        let mut located = Vec::new();
        let mut anonymous_rules = read_anonymous_rules(
            root,
            allows_anonymous && acl_mode != AuthWay::Anonymous,
            path,
            &mut located,
        );
        let source: Box<dyn Source> = match kind {
            #[cfg(feature = "full")]
            AuthSource::Redis => Box::new(source::Redis::read(root, timeout)?),
            #[cfg(feature = "full")]
            AuthSource::Mysql => Box::new(source::mysql(root, timeout, &mut warnings)),
            #[cfg(feature = "full")]
            AuthSource::Postgresql => Box::new(source::postgres(root, timeout, &mut warnings)),
            AuthSource::Http => Box::new(source::Http::read(
                root,
                auth_mode,
                acl_mode,
                timeout,
                &mut warnings,
            )?),
            AuthSource::File => {
                let users = source::Users::read(root, path, users, &mut warnings, &mut located);
                anonymous_rules.get_or_insert_with(|| users.anonymous.clone());
                Box::new(users)
            }
            #[cfg(feature = "full")]
            AuthSource::Jwt => Box::new(source::Jwt::read(
                root,
                path,
                timeout,
                names_require_tenant,
                &mut warnings,
                &mut located,
            )?),
            AuthSource::Free => Box::new(source::Hook(None)),
            #[cfg(not(feature = "full"))]
            AuthSource::Redis | AuthSource::Mysql | AuthSource::Postgresql | AuthSource::Jwt => {
                unreachable!("the start has refused this source")
            }
        };
        if let source::Logins::Stored(accounts) = source.logins()
            && matches!(accounts.scheme(), Scheme::Unnamed)
        {
            let block = if kind == AuthSource::Redis {
                ""
            } else {
                "auth."
            };
            warnings.push(format!("{block}password-hash is absent, so passwords are read as plain text, and the broker stores none; set it to auto, or to 0 if the database holds plain text"));
        }
        if has_tenant_key(&*source) && !names_require_tenant {
            require_tenant.refuse("is required where a field or column names the tenant; write true to refuse a login without a tenant, or false to admit it outside all tenants");
        }
        let has_no_rules = anonymous_rules
            .as_ref()
            .map_or(kind == AuthSource::Jwt, |rules| rules.rules().is_empty());
        if allows_anonymous && acl_mode != AuthWay::Anonymous && has_no_rules {
            warnings.push(
                "anonymous clients have no rules, and may use no topic; add anonymous-acl"
                    .to_owned(),
            );
        }
        let named = |text| format!("{}: {text}", path.display());
        Some(Self {
            auth_mode,
            acl_mode,
            names_acl_mode,
            cache,
            timeout,
            source,
            allows_anonymous,
            requires_tenant,
            names_require_tenant,
            anonymous_rules,
            warnings: warnings.into_iter().map(named).chain(located).collect(),
            paths: root.paths(),
            compared: Value::Null,
            document: None,
        })
    }
}

pub(super) const fn key_of(mode: AuthWay) -> LoginKey {
    match mode {
        AuthWay::Anonymous => LoginKey::None,
        AuthWay::Username => LoginKey::Username,
        AuthWay::ClientId => LoginKey::ClientId,
    }
}

/// Reads `auth-mode` and `acl-mode`. A server's file must have them: comqtt checks nothing without them, so neither default
/// would suit every site that works. Only an HTTP service may have no rules at all.
fn read_modes(root: &mut Block<'_>, kind: AuthSource) -> (AuthWay, AuthWay) {
    let is_server = !matches!(kind, AuthSource::File | AuthSource::Jwt | AuthSource::Free);
    let has_rules = kind != AuthSource::Http
        || ["acl-url", "anonymous-acl", "prefix-match"]
            .iter()
            .any(|key| root.has(key));
    let mut read = |key, is_needed, choices| {
        if is_server && is_needed && !root.has(key) {
            root.refuse(format_args!("{key} is required; {choices}"));
        }
        let default = if is_server {
            AuthWay::Anonymous
        } else {
            AuthWay::Username
        };
        AuthWay::of_key(root, key).unwrap_or(default)
    };
    (
        read("auth-mode", true, AUTH_CHOICES),
        read("acl-mode", has_rules, ACL_CHOICES),
    )
}

/// Whether the file of a server has `tenant-field` or `tenant-column`.
fn has_tenant_key(source: &dyn Source) -> bool {
    match source.logins() {
        source::Logins::Stored(accounts) => source.is_remote() && accounts.has_tenants(),
        source::Logins::Service(service) => service.has_tenants(),
        source::Logins::Token(_) | source::Logins::Hook(_) => false,
    }
}

fn sorted(rules: &Rules) -> BTreeSet<(&str, u8)> {
    let rules = rules.rules().iter();
    rules
        .map(|rule| (rule.filter(), rule.permission() as u8))
        .collect()
}

/// Reads `anonymous-acl`. `applies`: anonymous clients are admitted, and rules are judged.
fn read_anonymous_rules(
    root: &mut Block<'_>,
    applies: bool,
    path: &Path,
    located: &mut Vec<String>,
) -> Option<Arc<Rules>> {
    let field = Some(root.take("anonymous-acl")).filter(Field::is_present)?;
    let mut warnings = Warnings::default();
    if !applies {
        warnings.add(
            path,
            field.line(),
            "anonymous-acl has no effect without allow-anonymous: true and an acl-mode of 1 or 2",
        );
    }
    let rules = read_rules(field, path, &mut warnings);
    located.extend(warnings.into_lines());
    Some(Arc::new(Rules::new(rules, Matching::Longest)))
}

fn mode_warnings(auth_mode: AuthWay, acl_mode: AuthWay, settings: &AuthSettings) -> Vec<String> {
    use AuthWay::{Anonymous, ClientId, Username};
    let has_certificates = settings.certificate_user != CertificateUser::Off;
    let of_logins = (auth_mode == Anonymous).then_some(
        "auth-mode is anonymous (0), so no password is checked; set it to username or clientid",
    );
    let of_rules = match (auth_mode, acl_mode) {
        (_, Anonymous) => Some("acl-mode is anonymous (0), so every client may use every topic"),
        // a token, or the answer of a hook, holds its own rules
        _ if matches!(settings.source, AuthSource::Jwt | AuthSource::Free) => None,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cluster_is_told_what_it_shares() {
        let folder = tempfile::tempdir().expect("a folder");
        let [users, conf] = ["users.yml", "corqtt.yml"].map(|name| folder.path().join(name));
        std::fs::write(&users, "acl: {a: read}\n").expect("written");
        let notes = |cluster: &str| {
            let auth = format!(
                "{{way: 1, datasource: file, conf-path: {}}}",
                users.display()
            );
            std::fs::write(&conf, format!("auth: {auth}\n{cluster}")).expect("written");
            let args = corqtt_settings::args::parse([format!("--conf={}", conf.display()).into()]);
            let settings = Settings::load(&args.expect("flags"), []).expect("settings");
            let config = Config::read(&settings).expect("files").expect("logins");
            config.cluster_notes(&settings)
        };
        let cluster = "cluster:\n  members: ['127.0.0.1:7946']\n";
        assert!(notes("").is_empty());
        assert!(matches!(&notes(cluster)[..], [note] if note.contains("shares roles")));
        assert!(notes(&format!("{cluster}  minority-start: true"))[1].contains("minority-start"));
    }
}
