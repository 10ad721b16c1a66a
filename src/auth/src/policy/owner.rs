// SPDX-License-Identifier: Apache-2.0
//! Whether the user who owns a session is known to be deleted.

use std::sync::Arc;

use corqtt_cluster::Proposer;
use corqtt_port::auth::{Grant, Identity, LoginKey, Permissions, Proof, Verdict};
use corqtt_settings::CertificateUser;

use super::Policy;
use crate::directory::Purpose;
use crate::refusal::Refusal;
use crate::source::{Account, Logins};

impl Policy {
    /// Answers [`corqtt_port::auth::Auth::ask_owner_deleted`].
    pub(crate) async fn judge_owner(
        &self,
        owner: &Identity,
        cluster: Option<&Proposer>,
    ) -> Result<Verdict, Refusal> {
        let exists = || Refusal::revoked("its client id belongs to another user");
        // an HTTP service and a token cannot say that a user does not exist
        let Logins::Stored(accounts) = self.file.source.logins() else {
            return Err(exists());
        };
        let key = self.account_of(owner, cluster).ok_or_else(exists)?;
        let account = self
            .directory
            .account(accounts, &key, Purpose::Owner)
            .await?;
        if !matches!(account.value, Account::Unknown | Account::Alias(_)) {
            return Err(exists());
        }
        Ok(Verdict::Grant(Box::new(Grant {
            username: Some(key),
            key: LoginKey::Username,
            proof: Proof::Password,
            lease: Permissions::default(),
            expires_in: None,
            data: Box::default(),
        })))
    }

    /// The owner's login key, if the owner needs an account. A certificate and the list admit users who have none.
    fn account_of(&self, owner: &Identity, cluster: Option<&Proposer>) -> Option<Arc<str>> {
        if let Some(login) = owner.login {
            let key = login.key.of(&owner.client_id, owner.username.as_deref())?;
            return (login.proof == Proof::Password).then(|| key.into());
        }
        // Of a session on another node only the key is known. If it is still connected, its renewal ends it without its will.
        let (row, _) = cluster?.client(&owner.client_id);
        let key = row.filter(|row| row.connected.is_none())?.user?;
        let needs_account = self.common.certificate_user == CertificateUser::Off
            && !self.list.may_admit(&owner.client_id, &key);
        needs_account.then(|| key.as_str().into())
    }
}
