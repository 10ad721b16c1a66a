// SPDX-License-Identifier: Apache-2.0
//! Adds the users of a CSV file to the users file: all of them in one change, or none.
//!
//! An import changes no user. The row of one that exists is skipped if its filled cells agree with that user, and is wrong otherwise.

mod memory;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use corqtt_cluster::Proposer;
use corqtt_platform::blocking::blocking;
use corqtt_settings::CertificateUser;

use super::{Admin, replica, stopping};
use crate::edit::EditError;
use crate::loader::Loader;
use crate::passwd::document::Document;
use crate::passwd::edit::{self as file, Entries};
use crate::passwd::user::User;
use crate::password::{NewPassword, Salted, Scheme, Stored};
use crate::roles::NodeRoles;
use crate::user_table::{self, Password, Problems, Row, Table};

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
    is_clustered: bool,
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
            let Table {
                rows,
                ignored_columns,
            } = blocking(move || {
                memory::check_table(&table).and_then(|()| user_table::read(&table))
            })
            .await
            .map_err(refused)?;
            if !ignored_columns.is_empty() {
                log::warn!(columns:? = ignored_columns; "an import of users ignores columns");
            }
            let loader = self.loader.clone();
            let import = Import {
                others: self
                    .ask(|chain| async move { chain.names_of_others().await })
                    .await?,
                has_certificates: loader.settings().certificate_user != CertificateUser::Off,
                rows,
                tenant,
                node_roles,
                is_clustered: cluster.is_some(),
            };
            let Some(cluster) = cluster else {
                return blocking(move || import.add_to_file(&loader)).await;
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
            let entries = entries.await?;
            let count = entries.len();
            if count == 0 {
                return Ok(0);
            }
            let version = replica::import(&cluster, basis, entries).await?;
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

fn account(document: &Document, name: &str) -> Option<User> {
    document.user(name).filter(User::is_account)
}

fn differs(name: &str, what: &str) -> String {
    format!("the user {name:?} exists with {what}; change it with ctl users, or remove the line")
}

impl Import {
    /// For a single broker. Returns the number of new users.
    fn add_to_file(&self, loader: &Loader) -> Result<usize, EditError> {
        // the hashes are made before the file is locked
        let (checked, mut entries) = self.entries(loader)?;
        let count = entries.len();
        if count == 0 {
            return Ok(0);
        }
        loader.change(|document| {
            if document.text() != checked.text() {
                self.check(document)?;
                for (name, user) in &mut entries {
                    if account(document, name).is_some() {
                        return Err(refused(format!("{name:?} was added meanwhile; try again")));
                    }
                    user.iter_mut()
                        .for_each(|user| user.acl = file::own_rules(document, name));
                }
            }
            Ok(entries)
        })?;
        Ok(count)
    }

    /// The present users, and the entries to add. Rules of a new user's name stay.
    fn entries(&self, loader: &Loader) -> Result<(Arc<Document>, Entries), EditError> {
        let document = loader.users().map_err(|error| file::unsupported(&error))?;
        let is_new = |row: &&Row| account(&document, &row.name).is_none();
        let new = self.rows.iter().filter(is_new);
        memory::check_file(&document, new, self.is_clustered).map_err(refused)?;
        self.check(&document)?;
        let (mut entries, mut problems) = (Entries::new(), Problems::default());
        let scheme = document.scheme();
        for row in &self.rows {
            let password = row.password.as_ref();
            if let Some(user) = account(&document, &row.name) {
                if password.is_some_and(|it| !is_stored(scheme, it, &user)) {
                    problems.add(row.line, &differs(&row.name, "another password"));
                }
                continue;
            }
            match password.map(|it| stored_form(scheme, it)).transpose() {
                Ok(password) => {
                    let user = User {
                        // an entry without anything would be no user
                        allow: row.allow.or_else(|| password.is_none().then_some(true)),
                        password,
                        acl: file::own_rules(&document, &row.name),
                        tenant: self.tenant_of(row).cloned(),
                        roles: row.roles().map(str::to_owned).collect(),
                        old_password: None,
                    };
                    entries.insert(row.name.clone(), Some(user));
                }
                Err(why) => problems.add(row.line, &why),
            }
        }
        problems.into_result().map_err(refused)?;
        Ok((document, entries))
    }

    fn tenant_of<'a>(&'a self, row: &'a Row) -> Option<&'a String> {
        row.tenant.as_ref().or(self.tenant.as_ref())
    }

    /// Everything that needs no hash.
    fn check(&self, document: &Document) -> Result<(), EditError> {
        let (mut problems, mut slow) = (Problems::default(), 0);
        for row in &self.rows {
            let user = account(document, &row.name);
            if let Err(why) = self.check_row(document, row, user.as_ref()) {
                problems.add(row.line, &why);
            }
            slow += usize::from(is_slow(document.scheme(), row, user));
        }
        problems.into_result().map_err(refused)?;
        match slow > SLOW_HASHES_MAX {
            true => Err(refused(format!(
                "{slow} passwords need a slow hash, and one import makes at most {SLOW_HASHES_MAX}; split the file, give hashes in the column password_hash, or with password-hash: auto give devices generated passwords or a random_password"
            ))),
            false => Ok(()),
        }
    }

    fn check_row(&self, document: &Document, row: &Row, user: Option<&User>) -> Result<(), String> {
        let name = &row.name;
        if let Some((own, asked)) = row.tenant.as_ref().zip(self.tenant.as_ref())
            && own != asked
        {
            return Err(format!(
                "its tenant is {own}, and the import is for {asked}"
            ));
        } else if let Some(user) = user {
            return self
                .difference(row, user)
                .map_or(Ok(()), |what| Err(differs(name, what)));
        } else if let Some(source) = self.others.get(name) {
            return Err(format!("the user {name:?} is in the source {source}"));
        } else if row.password.is_none() && !self.has_certificates {
            return Err(format!(
                "{name:?} has no password; give it one, or have ctl users import --generate make it"
            ));
        }
        let roles = Vec::from_iter(row.roles().map(str::to_owned));
        (document.check_roles(&roles)).and_then(|()| self.node_roles.check(&roles))
    }

    /// The tenant comes first, so that an import learns nothing of another tenant's user.
    fn difference(&self, row: &Row, user: &User) -> Option<&'static str> {
        let roles = BTreeSet::from_iter(row.roles());
        let tenant = self.tenant_of(row);
        if tenant.is_some() && tenant != user.tenant.as_ref() {
            Some("another tenant")
        } else if !roles.is_empty() && roles != user.roles.iter().map(String::as_str).collect() {
            Some("other roles")
        } else {
            let allow = user.allow.unwrap_or(true);
            (row.allow == Some(!allow)).then_some("another value of allow")
        }
    }
}

/// Whether the row's password takes tens of milliseconds to hash, or to compare with that of its `user`.
fn is_slow(scheme: &Scheme, row: &Row, user: Option<User>) -> bool {
    match (&row.password, user) {
        (Some(Password::Hash(_)) | None, _) => false,
        (Some(password), None) => scheme.is_slow(matches!(password, Password::Random(_))),
        (Some(_), Some(user)) => {
            scheme.is_slow(false) && user.password.is_some_and(|hash| !Salted::is_fast(&hash))
        }
    }
}

fn is_stored(scheme: &Scheme, password: &Password, user: &User) -> bool {
    let Some(value) = &user.password else {
        return false;
    };
    match (password, scheme.stored(value.as_bytes())) {
        (Password::Hash(hash), _) => hash == value,
        (Password::Chosen(text) | Password::Random(text), Stored::Salted(hash)) => {
            Salted::matches(&hash, text.as_bytes())
        }
        (Password::Chosen(text) | Password::Random(text), stored) => {
            scheme.verify_unsalted(&stored, text.as_bytes())
        }
    }
}

fn stored_form(scheme: &Scheme, password: &Password) -> Result<String, String> {
    let new = match (password, scheme) {
        (Password::Hash(_), Scheme::Plain) => Err(
            "with password-hash: 0 in the users file, its password_hash would be the password; set password-hash: auto, or name the column password if it has plain text",
        ),
        (Password::Hash(hash), _) if scheme.has_form(hash) => return Ok(hash.clone()),
        (Password::Hash(_), _) => {
            Err("its password_hash does not fit password-hash of the users file")
        }
        (Password::Chosen(text), _) => Ok(NewPassword::Chosen(text.clone())),
        (Password::Random(text), _) => Ok(NewPassword::Generated(text.clone())),
    };
    scheme.hash(&new?, None).map_err(|error| error.to_string())
}
