// SPDX-License-Identifier: Apache-2.0
//! The `auth` setting of each listener.

use std::sync::Arc;

use corqtt_settings::{AuthWay, Settings};
use corqtt_shards::Listener;

/// By a listener's place in the shards' configuration. `None`: the `auth-mode` of the source's file applies.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listeners(Arc<[Option<AuthWay>]>);

impl Listeners {
    pub(crate) fn new(settings: &Settings, bound: &[Listener]) -> Self {
        let default = Some(settings.auth.way).filter(|way| *way == AuthWay::Anonymous);
        let auth = |bound: &Listener| {
            let named = settings
                .listeners
                .iter()
                .find(|named| named.id == bound.id)?;
            named.auth.or(default)
        };
        Self(bound.iter().map(auth).collect())
    }

    /// Whether the listener allows everything.
    pub(crate) fn is_open(&self, listener: Option<u16>) -> bool {
        self.auth(listener) == Some(AuthWay::Anonymous)
    }

    pub(super) fn auth(&self, listener: Option<u16>) -> Option<AuthWay> {
        *self.0.get(usize::from(listener?))?
    }
}
