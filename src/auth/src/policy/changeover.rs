// SPDX-License-Identifier: Apache-2.0
//! Logins with a user's old password, during a changeover.

use std::time::Duration;

use corqtt_port::auth::{Grant, LoginKey, Permissions};

use super::{Client, Policy, name};
use crate::password::{Salted, Stored};
use crate::pool::Flow;
use crate::refusal::Refusal;
use crate::source::{Account, Accounts, Changeover};
use crate::verified::Checked;

impl Policy {
    /// `None` unless an old password admits the user `key`, who has this account.
    pub(super) fn changeover(&self, key: &str, account: &Account) -> Option<&Changeover> {
        let users = self.file.source.files().filter(|_| account.is_allowed())?;
        users.changeover(key)
    }

    /// A mismatch is no refusal, since the new password is checked next.
    pub(super) async fn is_old_password(
        &self,
        accounts: &dyn Accounts,
        (client, key): (&Client, LoginKey),
        account: &Account,
        changeover: &Changeover,
        password: &[u8],
    ) -> Result<bool, Refusal> {
        let matches_at_once = |stored: &Stored| match stored {
            Stored::Salted(text) if Salted::is_fast(text) => Salted::matches(text, password),
            Stored::Salted(text) => self.common.verified.knows(text, password),
            unsalted => accounts.scheme().verify_unsalted(unsalted, password),
        };
        Ok(match &changeover.password {
            // a fleet that has got a generated password must not wait for the old one's hash
            _ if account.password().is_ok_and(matches_at_once) => false,
            Stored::Salted(text) if !Salted::is_fast(text) => {
                let flow = Flow::new(&client.remote, name(key, client));
                self.check_slowly(text, password, flow).await? == Checked::Right
            }
            old => matches_at_once(old),
        })
    }
}

pub(super) fn admit_with_old_password(grant: &mut Grant, client: &Client, changeover: &Changeover) {
    log::info!(client = &*client.client_id, user = name(grant.key, client), until:% = changeover.end; "a client logs in with the old password");
    grant.password = changeover.password.tag();
    renew_at_end(&mut grant.permissions, changeover);
}

/// That renewal ends the connection, unless the end has been moved.
pub(super) fn renew_at_end(permissions: &mut Permissions, changeover: &Changeover) {
    // the shards count whole milliseconds, and would ask again and again during the last one
    let left = changeover.end.time_left().unwrap_or_default() + Duration::from_millis(1);
    permissions.renew_in = Some(permissions.renew_in.map_or(left, |due| due.min(left)));
}
