// SPDX-License-Identifier: Apache-2.0
//! Logins with a token, and whether their clients may stay.

use std::sync::Arc;

use corqtt_port::auth::{LoginKey, Permissions, Proof};
use corqtt_topics::acl::{Acl, Rules};

use super::{Client, Decision, Policy, in_tenant, name, new_grant};
use crate::pool::Flow;
use crate::refusal::Refusal;
use crate::source::{Credential, Jwt, KeyRing};

const WITHDRAWN: &str = "the key that signed its token was withdrawn";

impl Policy {
    pub(super) async fn admit_by_token(
        &self,
        jwt: &Jwt,
        client: &Client,
        key: LoginKey,
        token: &[u8],
    ) -> Result<Decision, Refusal> {
        let keys = self.key_ring().keys_for(jwt, token).await?;
        let (jwt, name, token) = (jwt.clone(), name(key, client).to_owned(), token.to_vec());
        let (flow, needs_rules) = (Flow::new(&client.remote, &name), self.file.judges_rules());
        let verify = move || jwt.verify(&keys, &name, &token, needs_rules);
        let token = self.compute(flow, verify).await??;
        // the shards may have rechecked their clients while the token waited for a thread
        if !self.key_ring().has(token.credential.key) {
            return Err(Refusal::login(WITHDRAWN));
        }
        let permissions = self.signed_permissions(client, token.rules, token.credential.into());
        let mut grant = new_grant(key, Proof::Token, permissions);
        grant.expires_in = Some(token.expires_in);
        in_tenant(grant, token.tenant.as_deref())
    }

    /// `held`: the rules that the client has now.
    pub(super) fn renew_token(
        &self,
        jwt: &Jwt,
        client: &Client,
        held: Option<&Arc<Acl>>,
    ) -> Result<Permissions, Refusal> {
        let credential = held.and_then(|acl| self.common.token_clients.borrow().credential(acl));
        let (held, credential) = held
            .zip(credential)
            .ok_or_else(|| Refusal::revoked("its token is not known"))?;
        if self.key_ring().is_withdrawn(credential.key) {
            return Err(Refusal::revoked(WITHDRAWN));
        }
        let rules = jwt.rules(&credential, held.source().clone());
        Ok(self.signed_permissions(client, rules, credential))
    }

    /// Begins to fetch the source's keys, if they are a provider's.
    pub(crate) fn start_fetching(&self) {
        self.key_ring.iter().for_each(KeyRing::start);
    }

    /// Even a client that may do everything gets rules, since only they lead back to its credential.
    fn signed_permissions(
        &self,
        client: &Client,
        rules: Arc<Rules>,
        credential: Arc<Credential>,
    ) -> Permissions {
        let rules = self.common.rules.borrow_mut().intern(rules);
        let acl = Acl::new(self.token_layers(client), rules);
        let acl = self
            .common
            .token_clients
            .borrow_mut()
            .intern(acl, credential);
        Permissions {
            acl: Some(acl),
            ..Permissions::default()
        }
    }

    const fn key_ring(&self) -> &KeyRing {
        self.key_ring.as_ref().expect("a source of tokens has keys")
    }
}
