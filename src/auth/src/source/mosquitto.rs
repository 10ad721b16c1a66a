// SPDX-License-Identifier: Apache-2.0
//! Reads mosquitto's `password_file` and `acl_file`.

use corqtt_settings::side_file::{self, Field};
use corqtt_topics::acl::{Permission, Rule};

use super::contents::Contents;
use crate::file_rules;
use crate::password::Scheme;

/// What is to be said of a line: a warning, or a problem for which the file is refused.
type Remark = Result<Option<String>, String>;

/// Reads the lines `USER:HASH` of the file that `field` names, if it names one.
pub(super) fn read_passwords(field: &Field<'_>, scheme: &Scheme, into: &mut Contents) {
    each_line(field, into, |line, into| {
        let mut parts = line.split(':').map(str::trim);
        let (name, hash) = (parts.next().unwrap_or(""), parts.next().unwrap_or(""));
        // the line is not quoted: without a colon it may be a password
        if name.is_empty() || hash.is_empty() {
            return Ok(Some("expected USER:HASH; this line is skipped".to_owned()));
        }
        let account = into.account(name, true, Some(scheme.stored(hash.as_bytes())));
        let draft = into.drafts.entry(name.into()).or_default();
        let is_repeat = draft.account.replace(account).is_some();
        Ok(is_repeat.then(|| {
            format!(
                "the user {name:?} is there twice, and only the last line counts; remove the other"
            )
        }))
    });
}

/// Reads the lines `user`, `topic` and `pattern` of the file that `field` names, if it names one.
pub(super) fn read_acl(field: &Field<'_>, into: &mut Contents) {
    // `topic` lines before the first `user` are for clients without a user name, whose key is empty
    let mut user = String::new();
    each_line(field, into, |line, into| {
        let (rules, new, rest): (_, fn(&str, Permission) -> Rule, _) = match split_word(line) {
            ("user" | "topic" | "pattern", "") => return Err("a name or a topic is missing".into()),
            ("user", name) => {
                name.clone_into(&mut user);
                return Ok(None);
            }
            ("topic", rest) => (
                &mut into.drafts.entry(user.as_str().into()).or_default().rules,
                Rule::literal,
                rest,
            ),
            ("pattern", rest) => (&mut into.patterns, Rule::pattern, rest),
            _ => return Err("expected a line that begins with user, topic or pattern".into()),
        };
        let (permission, filter) = split_access(rest)?;
        let rule = new(filter, permission);
        let remark = file_rules::check(&rule);
        rules.push(rule);
        remark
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

/// Visits the lines that are neither empty nor comments. A remark of `visit` is recorded with the line's number.
fn each_line(
    field: &Field<'_>,
    into: &mut Contents,
    mut visit: impl FnMut(&str, &mut Contents) -> Remark,
) {
    let Some(path) = field.path() else {
        return;
    };
    let lines = match side_file::read_lines(&path, side_file::is_hash_comment) {
        Ok(lines) => lines,
        Err(error) => return field.refuse(format_args!("cannot read {}: {error}", path.display())),
    };
    for (number, line) in lines {
        match visit(&line, into) {
            Ok(None) => {}
            Ok(Some(warning)) => into.warnings.add(&path, number, warning),
            Err(problem) => field.refuse(format_args!("{}:{number}: {problem}", path.display())),
        }
    }
}
