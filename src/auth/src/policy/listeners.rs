// SPDX-License-Identifier: Apache-2.0
//! The `auth`, `sources` and `tenant` of each listener.

use std::sync::Arc;

use corqtt_settings::{AuthWay, Settings};
use corqtt_shards::Listener;

#[derive(Debug)]
pub(crate) struct Own {
    /// `None`: the `auth-mode` of the source's file applies.
    pub(crate) auth: Option<AuthWay>,
    sources: Option<Vec<usize>>,
    pub(crate) tenant: Option<String>,
    requires_tenant: bool,
    pub(crate) username_as_client_id: bool,
}

/// By a listener's place in the shards' configuration.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listeners(Arc<[Own]>);

impl Listeners {
    pub(crate) fn new(settings: &Settings, bound: &[Listener]) -> Self {
        let default = Some(settings.auth.way).filter(|way| *way == AuthWay::Anonymous);
        let named = |bound: &Listener| settings.listeners.iter().find(|named| named.id == bound.id);
        let own = |bound: &Listener| Own {
            auth: named(bound).and_then(|named| named.auth.or(default)),
            requires_tenant: named(bound).is_some_and(|named| named.requires_tenant),
            sources: named(bound).and_then(|named| named.sources.clone()),
            tenant: bound.tenant.clone(),
            username_as_client_id: bound.username_as_client_id,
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

    pub(crate) fn requires_tenant(&self, listener: Option<u16>) -> bool {
        listener
            .and_then(|at| self.0.get(usize::from(at)))
            .is_some_and(|own| own.requires_tenant)
    }

    /// Whether the listener makes the user name the client id.
    pub(crate) fn imposes_id(&self, listener: Option<u16>) -> bool {
        listener
            .and_then(|at| self.0.get(usize::from(at)))
            .is_some_and(|own| own.username_as_client_id)
    }

    /// The listeners that have this source check their logins.
    pub(crate) fn asking(&self, source: usize) -> impl Iterator<Item = &Own> {
        self.0.iter().filter(move |own| {
            own.auth != Some(AuthWay::Anonymous)
                && own.sources.as_ref().is_none_or(|all| all.contains(&source))
        })
    }

    /// Whether some listener asks both of these sources.
    pub(crate) fn ask_both(&self, sources: [usize; 2]) -> bool {
        let mut checking = self
            .0
            .iter()
            .filter(|own| own.auth != Some(AuthWay::Anonymous));
        checking.any(|own| {
            own.sources
                .as_ref()
                .is_none_or(|asked| sources.iter().all(|at| asked.contains(at)))
        })
    }

    /// Whether some listener that asks this source admits clients without a tenant.
    pub(crate) fn ask_without_tenant(&self, source: usize) -> bool {
        self.0.iter().any(|own| {
            let asks = own.sources.as_ref().is_none_or(|all| all.contains(&source));
            asks && own.tenant.is_none() && !own.requires_tenant
        })
    }

    /// Whether some listener allows everything to clients without a tenant.
    pub(crate) fn are_open_without_tenant(&self) -> bool {
        let is_open = |own: &Own| own.auth == Some(AuthWay::Anonymous) && own.tenant.is_none();
        self.0.iter().any(is_open)
    }

    /// Whether some listener allows everything.
    pub(crate) fn has_open(&self) -> bool {
        self.0
            .iter()
            .any(|own| own.auth == Some(AuthWay::Anonymous))
    }

    /// Whether the listener allows everything.
    pub(crate) fn is_open(&self, listener: Option<u16>) -> bool {
        self.auth(listener) == Some(AuthWay::Anonymous)
    }

    pub(super) fn auth(&self, listener: Option<u16>) -> Option<AuthWay> {
        self.0.get(usize::from(listener?))?.auth
    }
}
