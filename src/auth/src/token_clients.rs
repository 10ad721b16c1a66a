// SPDX-License-Identifier: Apache-2.0
//! Finds the token behind a connected client.
//!
//! A shard keeps nothing of a token but the client's rules, and passes them back at a renewal. So clients share an [`Acl`] only
//! if their credentials are equal too, and its address identifies the credential.

use std::hash::BuildHasher;
use std::sync::Arc;

use corqtt_topics::acl::Acl;
use hashbrown::HashTable;

use super::interner::Interner;
use super::source::Credential;

#[derive(Default)]
pub(super) struct TokenClients {
    /// By the hash of the rules.
    entries: HashTable<(Arc<Acl>, Arc<Credential>)>,
    credentials: Interner<Credential>,
    hasher: foldhash::fast::RandomState,
}

impl TokenClients {
    /// The shared copy of `acl` for the clients with this credential.
    pub(super) fn intern(&mut self, acl: Acl, credential: Arc<Credential>) -> Arc<Acl> {
        let credential = self.credentials.intern(credential);
        let entry = self.entries.entry(
            self.hasher.hash_one(&acl),
            |(known, of)| Arc::ptr_eq(of, &credential) && **known == acl,
            |(known, _)| self.hasher.hash_one(known),
        );
        let entry = entry.or_insert_with(|| (Arc::new(acl), credential));
        entry.get().0.clone()
    }

    /// The credential of the client that holds `acl`.
    pub(super) fn credential(&self, acl: &Arc<Acl>) -> Option<Arc<Credential>> {
        let is_held = |(known, _): &(Arc<Acl>, _)| Arc::ptr_eq(known, acl);
        let (_, credential) = self.entries.find(self.hasher.hash_one(acl), is_held)?;
        Some(credential.clone())
    }

    /// Forgets the rules that no client holds.
    pub(super) fn sweep(&mut self) {
        self.entries.retain(|(acl, _)| Arc::strong_count(acl) > 1);
        self.credentials.sweep();
    }
}
