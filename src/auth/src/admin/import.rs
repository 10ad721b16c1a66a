// SPDX-License-Identifier: Apache-2.0
//! Adds the users of a CSV file to the users file: all of them in one change, or none.

use std::collections::HashMap;
use std::sync::Arc;

use corqtt_cluster::Proposer;
use corqtt_platform::blocking::blocking;
use corqtt_settings::CertificateUser;

use super::{Admin, replica, stopping};
use crate::edit::EditError;
use crate::loader::Loader;
use crate::passwd::document::{Document, User};
use crate::passwd::edit::{self as file, Entries};
use crate::password::{NewPassword, Scheme};
use crate::roles::NodeRoles;
use crate::user_table::{self, Password, Problems, Row};

/// Each takes tens of milliseconds, and no other change of users is made meanwhile.
const SLOW_HASHES_MAX: usize = 500;

/// The rows of a file, and what they are checked against.
struct Import {
    rows: Vec<Row>,
    /// The tenant of the request.
    tenant: Option<String>,
    /// The users of other sources, each with its source.
    others: HashMap<String, String>,
    /// A user without a password can log in with a certificate.
    has_certificates: bool,
    node_roles: NodeRoles,
}

impl Admin {
    /// Returns the number of new users, when they are in force on every node that is up. With a `tenant`, all are put into it.
    pub async fn import(
        self: Arc<Self>,
        table: bytes::Bytes,
        tenant: Option<String>,
        cluster: Option<Proposer>,
        node_roles: NodeRoles,
    ) -> Result<usize, EditError> {
        let why = "an import needs a users file; add the users of Redis or SQL with the tools of that server";
        let path = self
            .users_file()
            .ok_or_else(|| EditError::Unsupported(why.to_owned()))?;
        // a task of its own, as for an edit
        let task = tokio::spawn(async move {
            let turn = self.turn.lock().await;
            let rows = blocking(move || user_table::read(&table))
                .await
                .map_err(refused)?;
            let (count, loader) = (rows.len(), self.loader.clone());
            let import = Import {
                others: self
                    .ask(|chain| async move { chain.names_of_others().await })
                    .await?,
                has_certificates: loader.settings().certificate_user != CertificateUser::Off,
                rows,
                tenant,
                node_roles,
            };
            let Some(cluster) = cluster else {
                blocking(move || import.add_to_file(&loader)).await?;
                return Ok(count);
            };
            let basis = replica::begin_import(&cluster).await?;
            let entries = blocking(move || {
                file::read_writable(&path, loader.document())?;
                let (users, entries) = import.entries(&loader)?;
                users
                    .check_room(&entries)
                    .map_err(|error| file::unsupported(&error))?;
                Ok::<_, EditError>(entries)
            });
            let version = replica::import(&cluster, basis, entries.await?).await?;
            drop(turn);
            replica::await_import(&cluster, version, count)
                .await
                .map(|()| count)
        });
        task.await.unwrap_or_else(|_| Err(stopping()))
    }
}

fn refused(why: String) -> EditError {
    EditError::Invalid(format!("no user was added: {why}"))
}

impl Import {
    /// For a single broker.
    fn add_to_file(&self, loader: &Loader) -> Result<(), EditError> {
        // the hashes are made before the file is locked
        let (checked, mut entries) = self.entries(loader)?;
        loader.change(|document| {
            if document.text() != checked.text() {
                self.check(document)?;
                for (name, user) in &mut entries {
                    user.iter_mut()
                        .for_each(|user| user.acl = file::own_rules(document, name));
                }
            }
            Ok(entries)
        })
    }

    /// The present users, and the entries to add. Rules of a new user's name stay.
    fn entries(&self, loader: &Loader) -> Result<(Arc<Document>, Entries), EditError> {
        let document = loader.users().map_err(|error| file::unsupported(&error))?;
        self.check(&document)?;
        let (mut entries, mut problems) = (Entries::new(), Problems::default());
        for row in &self.rows {
            match row
                .password
                .as_ref()
                .map(|it| stored_form(document.scheme(), it))
                .transpose()
            {
                Ok(password) => {
                    let user = User {
                        // an entry without anything would be no user
                        allow: row.allow.or_else(|| password.is_none().then_some(true)),
                        password,
                        acl: file::own_rules(&document, &row.name),
                        tenant: row.tenant.as_ref().or(self.tenant.as_ref()).cloned(),
                        roles: row.roles.clone(),
                    };
                    entries.insert(row.name.clone(), Some(user));
                }
                Err(why) => problems.add(row.line, &why),
            }
        }
        problems.into_result().map_err(refused)?;
        Ok((document, entries))
    }

    fn check(&self, document: &Document) -> Result<(), EditError> {
        let (mut problems, mut slow) = (Problems::default(), 0);
        for row in &self.rows {
            if let Err(why) = self.check_row(document, row) {
                problems.add(row.line, &why);
            }
            slow += usize::from(match &row.password {
                Some(Password::Chosen(_)) => document.scheme().is_slow(false),
                Some(Password::Random(_)) => document.scheme().is_slow(true),
                Some(Password::Hash(_)) | None => false,
            });
        }
        problems.into_result().map_err(refused)?;
        match slow > SLOW_HASHES_MAX {
            true => Err(refused(format!(
                "{slow} passwords need a slow hash, and one import makes at most {SLOW_HASHES_MAX}; split the file, give hashes in the column password_hash, or with password-hash: auto give devices generated passwords or a random_password"
            ))),
            false => Ok(()),
        }
    }

    fn check_row(&self, document: &Document, row: &Row) -> Result<(), String> {
        let name = &row.name;
        if document.user(name).is_some_and(|user| user.is_account()) {
            return Err(format!("the user {name:?} exists"));
        } else if let Some(source) = self.others.get(name) {
            return Err(format!("the user {name:?} is in the source {source}"));
        } else if row.password.is_none() && !self.has_certificates {
            return Err(format!(
                "{name:?} has no password; give it one, or have ctl users import --generate make it"
            ));
        }
        match row.tenant.as_ref().zip(self.tenant.as_ref()) {
            Some((own, asked)) if own != asked => Err(format!(
                "its tenant is {own}, and the import is for {asked}"
            )),
            _ => {
                (document.check_roles(&row.roles)).and_then(|()| self.node_roles.check(&row.roles))
            }
        }
    }
}

fn stored_form(scheme: &Scheme, password: &Password) -> Result<String, String> {
    let new = match password {
        Password::Hash(hash) if scheme.has_form(hash) => return Ok(hash.clone()),
        Password::Hash(_) => {
            return Err(
                "its password_hash does not fit password-hash of the users file".to_owned(),
            );
        }
        Password::Chosen(text) => NewPassword::Chosen(text.clone()),
        Password::Random(text) => NewPassword::Generated(text.clone()),
    };
    scheme.hash(&new, None).map_err(|error| error.to_string())
}
