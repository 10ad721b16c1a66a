// SPDX-License-Identifier: Apache-2.0
//! The keys of a token source that are in force on the auth thread, whether they are in a file or fetched.

use std::rc::Rc;

use super::follower::Follower;
use super::keys::KeySet;
use super::{Jwt, KeyOrigin, key_file};
use crate::fingerprint::Fingerprint;
use crate::refusal::Refusal;
use crate::source::KeyContext;

pub(crate) struct KeyRing(Keys);

enum Keys {
    Fixed(KeySet),
    Fetched(Rc<Follower>),
}

impl KeyRing {
    /// `earlier` is the ring before a reload. Its fetched keys stay in force if their URL does.
    pub(crate) fn new(jwt: &Jwt, earlier: Option<&Self>, context: &KeyContext) -> Self {
        if let Some(Self(Keys::Fetched(follower))) = earlier {
            if matches!(&jwt.0.origin, KeyOrigin::Provider(provider) if follower.adopt(provider)) {
                return Self(Keys::Fetched(follower.clone()));
            }
            follower.stop();
        }
        Self(match &jwt.0.origin {
            KeyOrigin::File(keys) => {
                key_file::remove(&context.file);
                Keys::Fixed(keys.clone())
            }
            KeyOrigin::Provider(provider) => {
                Keys::Fetched(Rc::new(Follower::new(provider.clone(), context.clone())))
            }
        })
    }

    /// Begins to fetch, unless that has begun. Must be called within the auth thread's tasks.
    pub(crate) fn start(&self) {
        if let Keys::Fetched(follower) = &self.0 {
            follower.start();
        }
    }

    /// The keys to verify `token` with. For an unknown key id, waits for the provider.
    pub(crate) async fn keys_for(&self, jwt: &Jwt, token: &[u8]) -> Result<KeySet, Refusal> {
        let follower = match &self.0 {
            Keys::Fixed(keys) => return Ok(keys.clone()),
            Keys::Fetched(follower) => follower,
        };
        // a token that is for the next source must not wait here
        if !follower.has_fetched() {
            jwt.check_claimed_issuer(token)?;
        }
        let keys = follower.confirmed_keys().await;
        let Ok(header) = jsonwebtoken::decode_header(token) else {
            return Ok(keys);
        };
        let id = header.kid.as_deref();
        if keys.0.iter().any(|key| key.fits(id)) {
            return Ok(keys);
        }
        jwt.check_claimed_issuer(token)?;
        Box::pin(follower.await_key(id, token.len())).await
    }

    /// Whether this key is in force.
    pub(crate) fn has(&self, key: Fingerprint) -> bool {
        match &self.0 {
            Keys::Fixed(keys) => keys.has(key),
            Keys::Fetched(follower) => follower.keys().has(key),
        }
    }

    /// Whether the clients of this key must go. After a reload that has named another URL, only a good set from there can tell.
    pub(crate) fn is_withdrawn(&self, key: Fingerprint) -> bool {
        let is_unknown = matches!(&self.0, Keys::Fetched(follower) if follower.keys().0.is_empty());
        !is_unknown && !self.has(key)
    }
}
