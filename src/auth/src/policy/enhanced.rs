// SPDX-License-Identifier: Apache-2.0
//! Logins and re-authentication by SCRAM, the enhanced authentication of MQTT 5.0.
//!
//! A user who cannot log in gets a challenge like any other, and fails at the proof.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corqtt_codec::ReasonCode;
use corqtt_port::ConnectionKey;
use corqtt_port::auth::{LoginKey, Proof, Verdict};
use lru::LruCache;

use super::changeover::admit_with_old_password;
use super::{Client, Policy, in_tenant, name};
use crate::directory::Purpose;
use crate::fingerprint::{self, Fingerprint};
use crate::password::{Salted, Scheme, Stored};
use crate::pool::Flow;
use crate::refusal::Refusal;
use crate::scram::{self, ClientFirst, Exchange, Verifier};
use crate::source::{Accounts, Logins};

/// Beyond this number, the oldest exchange is dropped; its client is told to retry.
const EXCHANGES_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not zero");
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A shard, and one of its connections.
type Connection = (u8, ConnectionKey);

/// The exchanges that wait for their client's proof, each with the time at which it began.
pub(super) struct Exchanges(LruCache<Connection, (Exchange, Instant)>);

impl Default for Exchanges {
    fn default() -> Self {
        Self(LruCache::sparse(EXCHANGES_MAX))
    }
}

impl Exchanges {
    pub(super) fn sweep(&mut self) {
        self.0
            .retain(|_, (_, began)| began.elapsed() < EXCHANGE_TIMEOUT);
    }
}

impl Policy {
    /// Answers a client-first-message. Without one, asks for it.
    pub(super) async fn begin_scram(
        &self,
        connection: Connection,
        client: &Client,
        message: Option<&[u8]>,
    ) -> Result<Verdict, Refusal> {
        let key = self.login_key(client);
        if key == LoginKey::None {
            return self.admit(client, None).await;
        }
        let accounts = self.scram_accounts()?;
        let Some(message) = message else {
            let data = Box::default();
            return Ok(Verdict::Continue { data });
        };
        let first = ClientFirst::parse(message)?;
        let client = &client.with_user(first.user.clone());
        // a whitelisted client proves its password too: it expects the server's proof in return
        self.is_whitelisted(client, Refusal::login)?;
        let (client, account) = self
            .find(accounts, client, key, Purpose::WrongPassword)
            .await?;
        let name = name(key, &client);
        let old = self.changeover(name, &account.value).map(|it| &it.password);
        let mut passwords = account.value.password().into_iter().chain(old);
        let (salt, iterations) = match passwords.find_map(|it| Some((it, stored_verifier(it)?))) {
            Some((stored, verifier)) => {
                self.decoy.replace(Some(stored.clone()));
                (verifier.salt, verifier.iterations)
            }
            None => {
                let typical = stored_verifier(&self.decoy(accounts));
                (
                    salt_for(name),
                    typical.map_or(scram::ITERATIONS, |verifier| verifier.iterations),
                )
            }
        };
        let (exchange, challenge) =
            first.challenge(&hex::encode(fingerprint::random()), &salt, iterations);
        self.common
            .exchanges
            .borrow_mut()
            .0
            .put(connection, (exchange, Instant::now()));
        let data = challenge.into_bytes().into();
        Ok(Verdict::Continue { data })
    }

    /// Answers AUTH: the proof of an exchange, or the beginning of one.
    pub(super) async fn continue_scram(
        &self,
        connection: Connection,
        client: &Client,
        message: &[u8],
    ) -> Result<Verdict, Refusal> {
        let exchange = self.common.exchanges.borrow_mut().0.pop(&connection);
        match exchange {
            Some((exchange, _)) => self.finish_scram(&exchange, client, message).await,
            None if Exchange::is_final(message) => {
                Err(Refusal::busy("the SCRAM exchange has expired"))
            }
            None => self.begin_scram(connection, client, Some(message)).await,
        }
    }

    async fn finish_scram(
        &self,
        exchange: &Exchange,
        client: &Client,
        message: &[u8],
    ) -> Result<Verdict, Refusal> {
        // the files may have been reloaded since the challenge, so everything is checked again
        let (key, accounts) = (self.login_key(client), self.scram_accounts()?);
        let client = &client.with_user(exchange.user.clone());
        self.is_whitelisted(client, Refusal::login)?;
        let (client, account) = self.find(accounts, client, key, Purpose::Login).await?;
        // the source may spell the name as the list does
        let (client, name) = (&*client, name(key, &client));
        self.is_whitelisted(client, Refusal::login)?;
        let stored = account.value.password();
        let flow = Flow::new(&client.remote, name);
        let checked = stored.cloned().unwrap_or_else(|_| self.decoy(accounts));
        let verifier = self.verifier(checked, name, flow).await?;
        let finish = |verifier: &Verifier| exchange.finish(message, verifier);
        let mut signature = verifier
            .as_ref()
            .and_then(finish)
            .filter(|_| stored.is_ok());
        let changeover = self.changeover(name, &account.value);
        let changeover = changeover.filter(|_| signature.is_none());
        if let Some(changeover) = changeover {
            let old = self.verifier(changeover.password.clone(), name, flow);
            signature = old.await?.as_ref().and_then(finish);
        }
        let signature = signature.ok_or_else(|| {
            Refusal::login(match (stored, verifier) {
                (Err(cause), _) => cause,
                (_, None) => "the stored password is not in the SCRAM form",
                _ => "wrong password",
            })
        })?;
        let mut grant = self
            .grant(client, key, Proof::Password, Some(account.age))
            .await?;
        grant.username.clone_from(&client.username);
        grant.password = account.value.password_tag();
        if let Some(changeover) = changeover {
            admit_with_old_password(&mut grant, client, changeover);
        }
        grant.data = signature.into_bytes().into();
        in_tenant(grant, account.value.tenant()?)
    }

    /// `None`: the password is stored in a form that SCRAM cannot use.
    async fn verifier(
        &self,
        stored: Stored,
        name: &str,
        flow: Flow,
    ) -> Result<Option<Verifier>, Refusal> {
        let Stored::Plain(password) = stored else {
            return Ok(stored_verifier(&stored));
        };
        let salt = salt_for(name);
        let derive = move || Verifier::derive(&password, &salt, scram::ITERATIONS);
        self.compute(flow, derive).await.map(Some)
    }

    /// The user of the connection's exchange, or of the message that begins one.
    pub(super) fn scram_user(
        &self,
        connection: Connection,
        message: Option<&[u8]>,
    ) -> Option<Arc<str>> {
        match self.common.exchanges.borrow().0.peek(&connection) {
            Some((exchange, _)) => Some(exchange.user.clone()),
            None => Some(ClientFirst::parse(message?).ok()?.user),
        }
    }

    fn scram_accounts(&self) -> Result<&dyn Accounts, Refusal> {
        match self.file.source.logins() {
            Logins::Stored(accounts)
                if matches!(
                    accounts.scheme(),
                    Scheme::Unnamed | Scheme::Plain | Scheme::Auto
                ) =>
            {
                Ok(accounts)
            }
            _ => Err(Refusal::new(
                ReasonCode::BAD_AUTHENTICATION_METHOD,
                "SCRAM needs a source with password-hash 0 or auto",
            )),
        }
    }
}

fn stored_verifier(stored: &Stored) -> Option<Verifier> {
    match stored {
        Stored::Salted(text) => match Salted::parse(text)? {
            Salted::Scram(verifier) => Some(verifier),
            _ => None,
        },
        _ => None,
    }
}

/// The salt of a user who has none stored. Like a stored salt, it is the same at each attempt.
fn salt_for(name: &str) -> Vec<u8> {
    Fingerprint::of(&[b"SCRAM salt", name.as_bytes()])
        .bytes()
        .to_vec()
}
