// SPDX-License-Identifier: Apache-2.0
//! Users and rules in Redis, in comqtt's layout. All lookups share one pipelined connection.

mod edit;

use std::sync::Arc;
use std::time::Duration;

use corqtt_redis::{Connector, Multiplexed};
use corqtt_settings::side_file::Block;
use corqtt_settings::{Address, RedisSettings, RedisTlsSettings, Secret, SentinelSettings};
use corqtt_topics::acl::{Matching, Rules};
use redis::{Cmd, FromRedisValue, Value as Reply, cmd};
use serde_json::Value;

use super::patience::Patience;
use super::stored_rules::{self, Members, StoredRule};
use super::{
    Account, Accounts, COMQTT_MATCHING, Failure, Forbidden, Logins, Lookup, Source, read_matching,
    text_or,
};
use crate::password::Scheme;

pub(crate) struct Redis {
    connection: Multiplexed,
    auth_prefix: String,
    acl_prefix: String,
    /// The member of a user's record that names the tenant.
    tenant_field: Option<String>,
    scheme: Scheme,
    matching: Matching,
}

impl Redis {
    pub(crate) fn read(root: &mut Block<'_>, timeout: Duration) -> Option<Self> {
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
            sentinel: read_sentinel(&mut options.take("sentinel").block()),
            tls: read_tls(&mut options.take("tls").block()),
        };
        let connector = Connector::new(&settings).inspect_err(|error| match settings.tls {
            Some(_) => options.refuse(error),
            None => address.refuse(error),
        });
        Some(Self {
            auth_prefix: text_or(root, "auth-prefix", "comqtt:auth"),
            acl_prefix: text_or(root, "acl-prefix", "comqtt:acl"),
            tenant_field: root.take("tenant-field").text(),
            scheme: Scheme::read(root, Scheme::Unnamed),
            matching: read_matching(root, COMQTT_MATCHING),
            connection: Multiplexed::new(connector.ok()?, Patience::new(timeout).base()),
        })
    }

    async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Failure> {
        let answer = self.connection.query(command).await;
        answer.map_err(|error| Failure::of(&error))
    }

    /// The account in a user's record, and its tenant as it is written.
    fn account_in(&self, record: &[u8]) -> (Account, Option<String>) {
        let account =
            parse_record(record, &self.scheme).unwrap_or(Account::Forbidden(Forbidden::Malformed));
        let tenant = self.tenant_field.as_ref().and_then(|field| {
            let Ok(Members::<Value>(members)) = serde_json::from_slice(record) else {
                return Some(String::new());
            };
            let named = members
                .iter()
                .filter(|(name, _)| name.eq_ignore_ascii_case(field));
            named
                .filter_map(|(_, value)| super::tenant_in(value))
                .next_back()
        });
        (account.in_tenant(tenant.as_deref()), tenant)
    }

    fn rules_key(&self, key: &str) -> String {
        format!("{}:{key}", self.acl_prefix)
    }

    /// A user's JSON. The library would also convert the reply to another command into bytes.
    async fn record(&self, key: &str) -> Result<Option<Vec<u8>>, Failure> {
        match self
            .query(cmd("HGET").arg(&self.auth_prefix).arg(key))
            .await?
        {
            Reply::Nil => Ok(None),
            Reply::BulkString(record) => Ok(Some(record)),
            _ => Err(foreign_reply("HGET")),
        }
    }

    /// The library would also take nil for a hash without fields.
    async fn stored_rules(&self, key: &str) -> Result<Vec<StoredRule>, Failure> {
        let reply: Reply = self.query(cmd("HGETALL").arg(self.rules_key(key))).await?;
        let rule = |field: (&Reply, &Reply)| match field {
            (Reply::BulkString(filter), Reply::BulkString(access)) => {
                Some(stored_rules::of_bytes(Some(filter), Some(access)))
            }
            _ => None,
        };
        let rules = reply.as_map_iter().and_then(|all| all.map(rule).collect());
        rules.ok_or_else(|| foreign_reply("HGETALL"))
    }
}

fn foreign_reply(command: &str) -> Failure {
    Failure::new(format!(
        "the reply does not fit {command}; check the proxy in front of Redis"
    ))
}

fn read_sentinel(block: &mut Block<'_>) -> Option<SentinelSettings> {
    let master_name = block.take("master-name").text();
    let items = block.take("addrs").items();
    let addresses = items
        .iter()
        .filter_map(|item| item.parse("HOST:PORT", Address::read));
    let addresses = addresses.collect();
    let username = block.take("username").text();
    let password = block.take("password").secret();
    if master_name.is_some() == items.is_empty() {
        block.refuse("master-name and addrs must be named together");
    }
    Some(SentinelSettings {
        master_name: master_name?,
        addresses,
        username,
        password,
    })
}

fn read_tls(block: &mut Block<'_>) -> Option<RedisTlsSettings> {
    let files = RedisTlsSettings {
        ca_cert: block.take("ca-cert").path(),
        client_cert: block.take("client-cert").path(),
        client_key: block.take("client-key").path(),
    };
    files.if_used(block.take("enable").bool().unwrap_or(false))
}

impl Source for Redis {
    fn matching(&self) -> Option<Matching> {
        Some(self.matching)
    }

    fn place(&self) -> String {
        format!("Redis at {}", self.connection.place())
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn editable(&self) -> Option<&dyn super::Editable> {
        Some(self)
    }

    fn logins(&self) -> Logins<'_> {
        Logins::Stored(self)
    }

    fn rules<'a>(&'a self, key: &'a str) -> Lookup<'a, Arc<Rules>> {
        Box::pin(async move {
            let stored = self.stored_rules(key).await?;
            Ok(stored_rules::compile(&stored, self.matching))
        })
    }
}

impl Accounts for Redis {
    fn has_tenants(&self) -> bool {
        self.tenant_field.is_some()
    }

    fn scheme(&self) -> &Scheme {
        &self.scheme
    }

    fn account<'a>(&'a self, key: &'a str) -> Lookup<'a, Account> {
        Box::pin(async move {
            let record = self.record(key).await?;
            Ok(record.map_or(Account::Unknown, |record| self.account_in(&record).0))
        })
    }
}

/// Reads `{"password": ..., "allow": ...}` as Go does: names in any case, the last of equal names, and
/// `null` as absent.
fn parse_record(record: &[u8], scheme: &Scheme) -> Option<Account> {
    let Members::<Value>(members) = serde_json::from_slice(record).ok()?;
    let (mut password, mut is_allowed) = ("", false);
    for (name, value) in members.iter().filter(|(_, value)| !value.is_null()) {
        if name.eq_ignore_ascii_case("password") {
            password = value.as_str()?;
        } else if name.eq_ignore_ascii_case("allow") {
            is_allowed = value.as_bool()?;
        }
    }
    Some(Account::new(is_allowed, scheme.stored(password.as_bytes())))
}
