// SPDX-License-Identifier: Apache-2.0
//! The users' way into a backup and out of it. The signing key and the logins stay behind.

use anyhow::Context;
use corqtt_cluster::Proposer;
use corqtt_settings::LoginSettings;
use serde::Deserialize;
use serde_json::{Value, json};

use super::accounts::Accounts;
use super::tokens::random;
use super::users::User;
use super::{Login, provided_users_file, sync};

impl Login {
    /// The users, and the digests of their former hashes.
    pub async fn back_up_users(&self, cluster: Option<&Proposer>) -> (Value, Vec<String>) {
        let accounts = &self.latest(cluster).await.accounts;
        let mut users = accounts.users();
        // nobody has the generated password without its file, so the restored broker is to generate another
        if users.len() == 1 && accounts.has_initial_password() {
            users.clear();
        }
        (json!(users), accounts.retired())
    }

    /// Writes the files of a new broker with these users. Returns their number.
    pub fn restore_users(
        settings: &LoginSettings,
        users: &Value,
        retired: &[String],
    ) -> anyhow::Result<usize> {
        // serde's own message may quote a hash
        let users = Vec::<User>::deserialize(users)
            .ok()
            .context("the backup's users cannot be read")?;
        let accounts = Accounts::restored(random::<32>(), &random::<8>(), &users, retired);
        let directory = &settings.directory;
        sync::create_files(directory, accounts, provided_users_file(settings).is_none())
            .with_context(|| format!("cannot write the users to {}", directory.display()))?;
        Ok(users.len())
    }
}
