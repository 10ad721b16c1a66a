// SPDX-License-Identifier: Apache-2.0
//! Users and rules in Redis, in comqtt's layout. All lookups share one pipelined connection.

use std::cell::RefCell;
use std::sync::Arc;

use corqtt_topics::acl::{Matching, Rules};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, Cmd, FromRedisValue, cmd};
use serde_json::Value;
use tokio::sync::OnceCell;

use super::{
    Account, Accounts, Failure, Forbidden, Logins, Lookup, Source, read_matching, rule_of_bytes,
};
use crate::auth::password::Scheme;
use crate::settings::side_file::Block;
use crate::settings::{RedisSettings, Secret};
use crate::store;

/// One attempt to connect, whose outcome all lookups share.
type Link = Arc<OnceCell<Result<MultiplexedConnection, Failure>>>;

pub(in crate::auth) struct Redis {
    client: Client,
    link: RefCell<Link>,
    auth_prefix: String,
    acl_prefix: String,
    scheme: Scheme,
    matching: Matching,
}

impl Redis {
    pub(in crate::auth) fn read(root: &mut Block<'_>) -> Option<Self> {
        let mut options = root.take("redis-options").block();
        let address = options.take("addr");
        let settings = RedisSettings {
            address: address
                .secret()
                .unwrap_or_else(|| Secret::new("127.0.0.1:6379".to_owned())),
            username: options.take("username").text(),
            password: options.take("password").secret(),
            database: options.take("db").number(0..=u16::MAX).unwrap_or(0),
            prefix: String::new(),
            replicas: 0,
        };
        let client = store::redis_client(&settings);
        let client = client
            .inspect_err(|_| address.refuse("expected HOST:PORT, redis://... or rediss://..."));
        let mut prefix =
            |key, default: &str| root.take(key).text().unwrap_or_else(|| default.to_owned());
        Some(Self {
            auth_prefix: prefix("auth-prefix", "comqtt:auth"),
            acl_prefix: prefix("acl-prefix", "comqtt:acl"),
            scheme: Scheme::read(root, Scheme::Plain),
            matching: read_matching(root),
            link: RefCell::default(),
            client: client.ok()?,
        })
    }

    async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Failure> {
        // Redis may have closed the connection while it was idle
        let mut may_retry = self.link.borrow().initialized();
        loop {
            let mut attempt = Attempt {
                current: &self.link,
                link: self.link.borrow().clone(),
                is_answered: false,
            };
            // the handshake is large and rare, so it is not part of every lookup's future
            let connection = attempt.link.get_or_init(|| Box::pin(self.connect())).await;
            match command.query_async(&mut connection.clone()?).await {
                Ok(value) => {
                    attempt.is_answered = true;
                    return Ok(value);
                }
                Err(error) if may_retry && error.is_unrecoverable_error() => may_retry = false,
                Err(error) => return Err(Failure::of(&error)),
            }
        }
    }

    async fn connect(&self) -> Result<MultiplexedConnection, Failure> {
        // the caller has the timeout
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(None)
            .set_response_timeout(None)
            .set_pipeline_buffer_size(1024);
        let connection = self
            .client
            .get_multiplexed_async_connection_with_config(&config)
            .await;
        connection.map_err(|error| Failure::of(&error))
    }
}

/// A command on a connection. If it fails or is dropped at its timeout, the next lookup connects anew.
struct Attempt<'a> {
    current: &'a RefCell<Link>,
    link: Link,
    is_answered: bool,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if !self.is_answered && Arc::ptr_eq(&self.current.borrow(), &self.link) {
            self.current.take();
        }
    }
}

impl Source for Redis {
    fn place(&self) -> String {
        format!("Redis at {}", self.client.get_connection_info().addr())
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn logins(&self) -> Logins<'_> {
        Logins::Stored(self)
    }

    fn rules<'a>(&'a self, key: &'a str) -> Lookup<'a, Arc<Rules>> {
        Box::pin(async move {
            let name = format!("{}:{key}", self.acl_prefix);
            let fields: Vec<(Vec<u8>, Vec<u8>)> = self.query(cmd("HGETALL").arg(name)).await?;
            let rules = fields
                .iter()
                .filter_map(|(filter, access)| rule_of_bytes(filter, access));
            Ok(Arc::new(Rules::new(rules, self.matching)))
        })
    }
}

impl Accounts for Redis {
    fn scheme(&self) -> &Scheme {
        &self.scheme
    }

    fn account<'a>(&'a self, key: &'a str) -> Lookup<'a, Account> {
        Box::pin(async move {
            let record: Option<Vec<u8>> = self
                .query(cmd("HGET").arg(&self.auth_prefix).arg(key))
                .await?;
            Ok(record.map_or(Account::Unknown, |record| {
                parse_record(&record, &self.scheme)
                    .unwrap_or(Account::Forbidden(Forbidden::Malformed))
            }))
        })
    }
}

/// Reads `{"password": ..., "allow": ...}` as Go does: names in any case, and `null` as absent.
fn parse_record(record: &[u8], scheme: &Scheme) -> Option<Account> {
    let record: Value = serde_json::from_slice(record).ok()?;
    let (mut password, mut is_allowed) = ("", false);
    for (name, value) in record
        .as_object()?
        .iter()
        .filter(|(_, value)| !value.is_null())
    {
        if name.eq_ignore_ascii_case("password") {
            password = value.as_str()?;
        } else if name.eq_ignore_ascii_case("allow") {
            is_allowed = value.as_bool()?;
        }
    }
    Some(Account::new(is_allowed, scheme.stored(password.as_bytes())))
}
