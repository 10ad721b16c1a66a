// SPDX-License-Identifier: Apache-2.0
//! Lists and changes the users and rules in Redis.

use std::collections::BTreeMap;

use redis::cmd;
use serde_json::{Map, Value, json};

use super::Redis;
use crate::edit::{Edit, Listed};
use crate::source::{Editable, Failure, Lookup};

type Fields = Vec<(Vec<u8>, Vec<u8>)>;

/// Sets a field of a hash if it still has the value that was read. `HSET` alone would bring a deleted field back.
const REPLACE: &str = "if redis.call('HGET', KEYS[1], ARGV[1]) ~= ARGV[2] then return 0 end
redis.call('HSET', KEYS[1], ARGV[1], ARGV[3]) return 1";

impl Redis {
    /// Returns false if the user exists and may not be replaced.
    async fn put_user(&self, key: &str, edit: &Edit, may_replace: bool) -> Result<bool, Failure> {
        let old = self.record(key).await?;
        if old.is_some() && !may_replace {
            return Ok(false);
        }
        let record = self.edited(old.as_deref(), Map::new(), edit);
        let mut set = cmd(if may_replace { "HSET" } else { "HSETNX" });
        set.arg(&self.auth_prefix).arg(key).arg(&record);
        let is_new: bool = self.query(&set).await?;
        // a command that is sent twice finds its own record
        Ok(is_new || may_replace || self.record(key).await? == Some(record.into_bytes()))
    }

    /// Changes the value of a field. Returns false if there is no such field.
    async fn update(
        &self,
        hash: &str,
        field: &str,
        change: impl Fn(&[u8]) -> String,
    ) -> Result<bool, Failure> {
        // the source's timeout ends this loop
        loop {
            let old: Option<Vec<u8>> = self.query(cmd("HGET").arg(hash).arg(field)).await?;
            let Some(old) = old else {
                return Ok(false);
            };
            let mut replace = cmd("EVAL");
            replace
                .arg(REPLACE)
                .arg(1)
                .arg(hash)
                .arg(field)
                .arg(&old)
                .arg(change(&old));
            if self.query::<bool>(&replace).await? {
                return Ok(true);
            }
        }
    }

    /// A user's record after an edit: `record` with the edit's fields.
    fn edited(&self, old: Option<&[u8]>, mut record: Map<String, Value>, edit: &Edit) -> String {
        // a record that is replaced keeps its tenant, or the user would be admitted outside it
        let former = old.and_then(|old| self.account_in(old).1);
        let tenant = edit.new_tenant().unwrap_or(former.as_deref());
        let (password, allow) = edit.new_login();
        for (name, value) in [("password", json!(password)), ("allow", json!(allow))] {
            if !value.is_null() {
                record.retain(|other, _| !other.eq_ignore_ascii_case(name));
                record.insert(name.to_owned(), value);
            }
        }
        if let Some(field) = &self.tenant_field {
            record.retain(|other, _| !other.eq_ignore_ascii_case(field));
            record.extend(tenant.map(|name| (field.clone(), name.into())));
        }
        Value::from(record).to_string()
    }
}

impl Editable for Redis {
    fn users(&self) -> Lookup<'_, Vec<Listed>> {
        Box::pin(async move {
            // in pages, so that logins do not wait behind one long command
            let (mut users, mut cursor) = (BTreeMap::new(), 0);
            loop {
                let mut scan = cmd("HSCAN");
                scan.arg(&self.auth_prefix)
                    .arg(cursor)
                    .arg("COUNT")
                    .arg(1000);
                let (next, page): (u64, Fields) = self.query(&scan).await?;
                for (name, record) in page {
                    let (account, tenant) = self.account_in(&record);
                    let name = String::from_utf8_lossy(&name).into_owned();
                    users.insert(name.clone(), (name, account.is_allowed(), tenant));
                }
                if next == 0 {
                    return Ok(users.into_values().collect());
                }
                cursor = next;
            }
        })
    }

    fn own_rules<'a>(&'a self, key: &'a str) -> Lookup<'a, Vec<(String, i64)>> {
        Box::pin(self.stored_rules(key))
    }

    fn edit<'a>(&'a self, key: &'a str, edit: &'a Edit) -> Lookup<'a, bool> {
        Box::pin(async move {
            let rules = self.rules_key(key);
            match edit {
                Edit::PutUser { may_replace, .. } => {
                    return self.put_user(key, edit, *may_replace).await;
                }
                Edit::UpdateUser { .. } => {
                    let change = |old: &[u8]| {
                        let fields = serde_json::from_slice(old).unwrap_or_default();
                        self.edited(Some(old), fields, edit)
                    };
                    return self.update(&self.auth_prefix, key, change).await;
                }
                Edit::Changeover { .. } => return Ok(false),
                Edit::DeleteUser | Edit::DeleteUserOf(_) => {
                    self.query::<()>(cmd("HDEL").arg(&self.auth_prefix).arg(key))
                        .await?;
                    self.query::<()>(cmd("DEL").arg(rules)).await?;
                }
                Edit::UpdateRule { filter, access } => {
                    return self.update(&rules, filter, |_| access.to_string()).await;
                }
                Edit::PutRule { filter, access } => {
                    self.query::<()>(cmd("HSET").arg(rules).arg(filter).arg(access))
                        .await?
                }
                Edit::DeleteRule { filter } => {
                    self.query::<()>(cmd("HDEL").arg(rules).arg(filter)).await?
                }
            }
            Ok(true)
        })
    }
}
