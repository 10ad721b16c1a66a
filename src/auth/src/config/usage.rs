// SPDX-License-Identifier: Apache-2.0
//! The checks of a source that need the broker's settings beside the source's own file.

use corqtt_port::auth::LoginKey;
use corqtt_settings::{
    AuthSettings, AuthSource, AuthWay, CertificateTenant, CertificateUser, ListenerSettings,
    Settings,
};
use corqtt_topics::acl::Rule;

use super::{SourceFile, key_of};
use crate::source::{Logins, Users};

/// How the broker's settings use one source.
pub(crate) struct SourceUsage {
    has_several_token_sources: bool,
    /// The `auth` and the `username-as-client-id` of each listener that asks the source. `None`: the source's `auth-mode`
    /// applies.
    ways: Vec<(Option<AuthWay>, bool)>,
    /// One of those listeners neither names a tenant nor requires one.
    admits_without_tenant: bool,
    /// Such a listener takes the tenant from a client's certificate.
    admits_certificates_without_tenant: bool,
    /// On all of those listeners, a certificate gives the user name.
    has_only_certificate_users: bool,
    /// A certificate may give the user name.
    has_certificate_users: bool,
}

impl SourceUsage {
    /// `index` is the source's place among all sources.
    pub(crate) fn new(settings: &Settings, index: usize) -> Self {
        let all = &settings.sources;
        let asks = |listener: &&ListenerSettings| {
            let own = listener.sources.as_ref();
            listener.auth.unwrap_or(settings.auth.way) != AuthWay::Anonymous
                && own.is_none_or(|own| own.contains(&index))
        };
        let asking = || settings.listeners.iter().filter(asks);
        let kinds = all.sources.iter().map(|(_, each)| each.source);
        let needs_no_tenant =
            |listener: &ListenerSettings| listener.tenant.is_none() && !listener.requires_tenant;
        let needs_certificate = |listener: &ListenerSettings| {
            listener
                .socket
                .tls()
                .is_some_and(|tls| tls.ca_cert.is_some())
        };
        Self {
            has_several_token_sources: kinds.filter(|kind| *kind == AuthSource::Jwt).count() > 1,
            ways: asking()
                .map(|listener| (listener.auth, listener.username_as_client_id))
                .collect(),
            admits_without_tenant: asking().any(needs_no_tenant),
            admits_certificates_without_tenant: all.certificate_tenant != CertificateTenant::Off
                && asking()
                    .any(|listener| needs_certificate(listener) && needs_no_tenant(listener)),
            has_only_certificate_users: settings.auth.certificate_user != CertificateUser::Off
                && asking().all(needs_certificate),
            has_certificate_users: settings.auth.certificate_user != CertificateUser::Off,
        }
    }

    /// The name that a login proves, for each listener that asks the source and where that leaves the other name unproved.
    fn keys(&self, file: &SourceFile) -> impl Iterator<Item = LoginKey> {
        let of_file = match (file.auth_mode, file.source.logins()) {
            // where logins are not checked, a token proves the key of its rules
            (AuthWay::Anonymous, Logins::Token(_)) => file.acl_mode,
            (mode, _) => mode,
        };
        self.ways.iter().filter_map(move |(way, imposes_id)| {
            let key = key_of(way.unwrap_or(of_file));
            (!imposes_id || key != LoginKey::Username).then_some(key)
        })
    }

    /// Whether some clients of the source choose their client ids freely, unless a role prevents that.
    pub(crate) fn has_unchecked_ids(&self, file: &SourceFile) -> bool {
        self.keys(file).any(|key| key != LoginKey::ClientId)
    }

    /// Whether a listener that asks the source has `username-as-client-id`.
    pub(crate) fn imposes_ids(&self) -> bool {
        self.ways.iter().any(|(_, imposes_id)| *imposes_id)
    }

    /// Whether a client may get the rules of a name that has no account in the source.
    pub(crate) fn admits_strangers(&self, file: &SourceFile) -> bool {
        let mut modes = self
            .ways
            .iter()
            .map(|(way, _)| way.unwrap_or(file.auth_mode));
        self.has_certificate_users || modes.any(|mode| mode != file.acl_mode)
    }

    /// Whether some clients of the source log in by client id, and so get nothing from `%u`.
    pub(crate) fn has_logins_by_client_id(&self, file: &SourceFile) -> bool {
        !self.has_only_certificate_users && self.keys(file).any(|key| key == LoginKey::ClientId)
    }

    /// The warning about the first rule with `%u` in the source's files, if a client logs in by its id.
    fn unproved_username(&self, file: &SourceFile, settings: &AuthSettings) -> Option<String> {
        if !file.judges_rules() || !self.has_logins_by_client_id(file) {
            return None;
        }
        let has_username = |rule: &&Rule| rule.has_username();
        file.rule_sets().into_iter().find_map(|(owner, rules)| {
            let filter = rules.rules().iter().find(has_username)?.filter();
            Some(format!(
                "{}: for {owner}, %u grants nothing in the rule {filter:?}, since a login by client id proves no user name; write %c, or set auth-mode to username",
                SourceFile::path(settings).display()
            ))
        })
    }

    /// Returns `file` with the warnings about this usage, or why it cannot be used so.
    pub(crate) fn check(
        &self,
        mut file: SourceFile,
        settings: &AuthSettings,
    ) -> Result<SourceFile, String> {
        if self.has_only_certificate_users {
            file.warnings
                .retain(|warning| !warning.contains(Users::NO_USERS));
        }
        if self.admits_certificates_without_tenant && !file.names_require_tenant {
            return Err(format!(
                "{}: require-tenant is required with auth.certificate-tenant; write true to refuse a login without a tenant, or false to admit it outside all tenants",
                SourceFile::path(settings).display()
            ));
        }
        let unproved = self.unproved_username(&file, settings);
        file.warnings.extend(unproved);
        let Logins::Token(jwt) = file.source.logins() else {
            return Ok(file);
        };
        let path = SourceFile::path(settings).display();
        if self.has_several_token_sources && jwt.fetches_for_any_issuer() {
            return Err(format!(
                "{path}: jwks-url needs issuer, since the tokens of the other JWT sources would wait for this provider; set it to the tokens' claim iss"
            ));
        }
        if let Some(problem) = self.keys(&file).find_map(|key| jwt.unproved_rule(key)) {
            return Err(format!("{path}: {problem}"));
        }
        if jwt.implies_required_tenant() && self.admits_without_tenant {
            file.warnings.push(format!(
                "{path}: tenant-claim is set without require-tenant, so a token that lacks the claim is refused; set require-tenant: true, or false to admit it outside all tenants"
            ));
        }
        Ok(file)
    }
}
