// SPDX-License-Identifier: Apache-2.0
//! A client as a source sees it.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use corqtt_port::auth::Identity;

/// A client's names as it writes them.
#[derive(Clone)]
pub(crate) struct Client {
    identity: Identity,
    tenant: Option<Arc<str>>,
}

impl Client {
    pub(crate) fn new(identity: Identity, tenant: Option<&str>) -> Self {
        Self {
            identity,
            tenant: tenant.map(Into::into),
        }
    }

    /// The tenant that its certificate or its listener names. Another tenant's account is not its own.
    pub(crate) fn tenant(&self) -> Option<&str> {
        self.tenant.as_deref()
    }

    /// The client, with the user name that a certificate or a SCRAM exchange gives it.
    pub(super) fn with_user(&self, user: Arc<str>) -> Self {
        let mut client = self.clone();
        client.username = Some(user);
        client
    }
}

impl Deref for Client {
    type Target = Identity;

    fn deref(&self) -> &Identity {
        &self.identity
    }
}

impl DerefMut for Client {
    fn deref_mut(&mut self) -> &mut Identity {
        &mut self.identity
    }
}
