// SPDX-License-Identifier: Apache-2.0
//! Reads mosquitto's `password_file` and `acl_file`.

use corqtt_topics::acl::{Permission, Rule};

use super::contents::Contents;
use crate::auth::password::Scheme;
use crate::settings::side_file::{self, Field};

/// Reads the lines `USER:HASH` of the file that `field` names, if it names one.
pub(super) fn read_passwords(field: &Field<'_>, scheme: &Scheme, into: &mut Contents) {
    each_line(field, |line| {
        let (name, hash) = line.split_once(':').ok_or("expected USER:HASH")?;
        let (name, hash) = (name.trim(), hash.trim());
        if into.accounts.contains_key(name) {
            return Err("this user is there twice; remove one of the lines");
        }
        into.add_account(
            name,
            true,
            (!hash.is_empty()).then(|| scheme.stored(hash.as_bytes())),
        );
        Ok(())
    });
}

/// Reads the lines `user`, `topic` and `pattern` of the file that `field` names, if it names one.
pub(super) fn read_acl(field: &Field<'_>, into: &mut Contents) {
    // `topic` lines before the first `user` are for clients without a user name, whose key is empty
    let mut user = String::new();
    each_line(field, |line| {
        match split_word(line) {
            ("user" | "topic" | "pattern", "") => return Err("a name or a topic is missing"),
            ("user", name) => name.clone_into(&mut user),
            ("topic", rest) => {
                let (permission, filter) = split_access(rest)?;
                let rules = into.rules.entry(user.as_str().into()).or_default();
                rules.push(Rule::literal(filter, permission));
            }
            ("pattern", rest) => {
                let (permission, filter) = split_access(rest)?;
                into.common.push(Rule::new(filter, permission));
            }
            _ => return Err("expected a line that begins with user, topic or pattern"),
        }
        Ok(())
    });
}

/// `[ACCESS] TOPIC`; a topic with spaces needs its access.
fn split_access(text: &str) -> Result<(Permission, &str), &'static str> {
    match split_word(text) {
        (topic, "") => Ok((Permission::ReadWrite, topic)),
        ("read", topic) => Ok((Permission::Read, topic)),
        ("write", topic) => Ok((Permission::Write, topic)),
        ("readwrite", topic) => Ok((Permission::ReadWrite, topic)),
        ("deny", topic) => Ok((Permission::Deny, topic)),
        _ => Err("expected read, write, readwrite or deny before the topic"),
    }
}

fn split_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once([' ', '\t']).unwrap_or((text, ""));
    (word, rest.trim_ascii_start())
}

/// Visits the lines that are neither empty nor comments. An error of `visit` is recorded with the line's number.
fn each_line(field: &Field<'_>, mut visit: impl FnMut(&str) -> Result<(), &'static str>) {
    let Some(path) = field.path() else {
        return;
    };
    let text = match side_file::read_text(&path) {
        Ok(text) => text.replace("\r\n", "\n"),
        Err(error) => return field.refuse(format_args!("cannot read {}: {error}", path.display())),
    };
    for (number, line) in (1..).zip(text.split(['\n', '\r']).map(str::trim_ascii)) {
        if !line.is_empty()
            && !line.starts_with('#')
            && let Err(problem) = visit(line)
        {
            field.refuse(format_args!("{}:{number}: {problem}", path.display()));
        }
    }
}
