// SPDX-License-Identifier: Apache-2.0
//! The client ids that `username-as-client-id` gives to the users of a file, and that other clients may not take.

use corqtt_port::auth::{Grant, LoginKey};

use super::Chain;
use crate::policy::Client;

impl Chain {
    /// Whether the id that a client of `source` will have is another user's, in the client's tenant.
    pub(super) fn is_id_reserved(&self, source: &str, client: &Client, grant: &Grant) -> bool {
        let username = grant.username.as_deref().or(client.username.as_deref());
        let is_imposed = grant.username_as_client_id || self.listeners.imposes_id(client.listener);
        let (id, login) = match grant.key {
            LoginKey::ClientId => (&*client.client_id, Some(&*client.client_id)),
            LoginKey::Username | LoginKey::None => {
                let imposed = username.filter(|_| is_imposed);
                (imposed.unwrap_or(&client.client_id), username)
            }
        };
        let mut is_reserved = false;
        for (at, (name, _)) in self.sources.iter().enumerate() {
            if self.gives_id(at, id, grant.tenant.as_deref()) {
                if **name == *source && login == Some(id) {
                    return false;
                }
                is_reserved = true;
            }
        }
        is_reserved
    }

    /// Whether a source is a file whose user `name` gets that name as its id in `tenant`, at some listener.
    fn gives_id(&self, source: usize, name: &str, tenant: Option<&str>) -> bool {
        let Some(users) = self.sources[source].1.file.source.files() else {
            return false;
        };
        let Some(account) = users.account_of(name) else {
            return false;
        };
        let is_by_role = users.imposes_id(name);
        self.listeners.asking(source).any(|listener| {
            let of_listener = listener.tenant.as_deref();
            (is_by_role || listener.username_as_client_id)
                && !account.is_foreign(of_listener)
                && account.named_tenant().or(of_listener) == tenant
        })
    }
}
