// SPDX-License-Identifier: Apache-2.0
//! Encodes a user's entry for the cluster's record. During a changeover, `password` is the old one: a node of release 0.7.0 reads
//! no other, and would lock out the clients that have yet to get the new one.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::changeover::ChangeoverEnd;
use crate::passwd::edit::Entry;
use crate::passwd::user::{OldPassword, User};

#[derive(Serialize, Deserialize)]
struct RecordedUser {
    #[serde(flatten)]
    user: User,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    changeover: Option<Changeover>,
}

#[derive(Serialize, Deserialize)]
struct Changeover {
    new_password: Option<String>,
    end: ChangeoverEnd,
}

pub(super) fn serialize<S: Serializer>(entry: &Entry, serializer: S) -> Result<S::Ok, S::Error> {
    let recorded = entry.clone().map(|mut user| {
        let running = (user.old_password).take_if(|old| old.end.time_left().is_some());
        let changeover = running.map(|old| Changeover {
            end: old.end,
            new_password: user.password.replace(old.stored),
        });
        RecordedUser { user, changeover }
    });
    recorded.serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Entry, D::Error> {
    let recorded = Option::<RecordedUser>::deserialize(deserializer)?;
    Ok(recorded.map(
        |RecordedUser {
             mut user,
             changeover,
         }| {
            if let Some(Changeover { new_password, end }) = changeover {
                let old = std::mem::replace(&mut user.password, new_password);
                user.old_password = old.map(|stored| Box::new(OldPassword { stored, end }));
            }
            user
        },
    ))
}

#[cfg(test)]
mod tests {
    use crate::shared_users::Change;

    #[test]
    fn only_a_running_changeover_has_the_old_password_in_the_place_of_the_new() {
        // as format 1 stores them; never edit these
        for record in [
            r#"{"File":["ann",{"password":"old","allow":null,"acl":[["a",1]],"changeover":{"new_password":"new","end":99999999999}}]}"#,
            r#"{"File":["ann",{"password":"new","allow":null,"acl":[],"old_password":{"stored":"old","end":1}}]}"#,
        ] {
            let change = Change::decode(record.as_bytes()).expect("a record");
            assert_eq!(change.encode(), record.as_bytes());
            let Change::File(_, Some(user)) = change else {
                panic!("it has an entry");
            };
            assert_eq!(user.password.as_deref(), Some("new"));
            assert_eq!(user.old_password.expect("it has one").stored, "old");
        }
    }
}
