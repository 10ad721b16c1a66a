// SPDX-License-Identifier: Apache-2.0
//! The `auth`, `sources` and `tenant` of each listener.

use std::sync::Arc;

use corqtt_settings::{AuthWay, ExtendedSettings};
use corqtt_shards::Listener;

#[derive(Debug)]
struct Own {
    /// `None`: the `auth-mode` of the source's file applies.
    auth: Option<AuthWay>,
    sources: Option<Vec<usize>>,
    tenant: Option<String>,
}

/// By a listener's place in the shards' configuration.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listeners(Arc<[Own]>);

impl Listeners {
    pub(crate) fn new(settings: &ExtendedSettings, bound: &[Listener]) -> Self {
        let default = Some(settings.auth.way).filter(|way| *way == AuthWay::Anonymous);
        let auth = |bound: &Listener| {
            let named = settings
                .listeners
                .iter()
                .find(|named| named.id == bound.id)?;
            named.auth.or(default)
        };
        let own = |bound: &Listener| Own {
            auth: auth(bound),
            sources: settings.sources.of_listeners.get(&bound.id).cloned(),
            tenant: settings.sources.tenants.get(&bound.id).cloned(),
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

    /// Whether the listener allows everything.
    pub(crate) fn is_open(&self, listener: Option<u16>) -> bool {
        self.auth(listener) == Some(AuthWay::Anonymous)
    }

    pub(super) fn auth(&self, listener: Option<u16>) -> Option<AuthWay> {
        self.0.get(usize::from(listener?))?.auth
    }
}
