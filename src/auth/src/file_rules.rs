// SPDX-License-Identifier: Apache-2.0
//! Reads the rules that stand in files, and names those that cannot work.

use std::borrow::Borrow;
use std::fmt::Display;
use std::path::Path;

use corqtt_settings::side_file::Field;
use corqtt_topics::acl::{Permission, Rule};

/// A long file with the same mistake in every entry does not flood the log.
pub(super) const WARNINGS_MAX: usize = 20;

/// What is doubtful in one source's files, or in the list. Each begins with its file and line.
#[derive(Default)]
pub(super) struct Warnings(Vec<String>);

impl Warnings {
    pub(super) fn add(&mut self, file: &Path, line: usize, text: impl Display) {
        if self.0.len() < WARNINGS_MAX {
            self.0.push(format!("{}:{line}: {text}", file.display()));
        }
    }

    pub(super) fn into_lines(self) -> Vec<String> {
        self.0
    }
}

/// The first [`WARNINGS_MAX`] names, and the number of the others.
pub(super) fn first_of(names: &[impl Borrow<str>]) -> String {
    match names.split_at(names.len().min(WARNINGS_MAX)) {
        (all, []) => all.join(", "),
        (first, rest) => format!("{} and {} more", first.join(", "), rest.len()),
    }
}

/// What [`read_access`] takes.
pub(super) const ACCESS: &str =
    "0 (deny), 1 (read), 2 (write) or 3 (both), or deny, read, write or readwrite";

/// The number of an access, which may be written as a word.
pub(super) fn read_access(text: &str) -> Option<i64> {
    let mut words = (0..).zip(["deny", "read", "write", "readwrite"]);
    let word = words.find(|(_, word)| text.trim().eq_ignore_ascii_case(word));
    word.map(|(number, _)| number)
        .or_else(|| text.trim().parse().ok())
}

/// Reads a YAML block from filter to access. An empty access denies, as in comqtt.
pub(super) fn read_rules(block: Field<'_>, file: &Path, warnings: &mut Warnings) -> Vec<Rule> {
    let rule = |(filter, access): (String, Field<'_>)| {
        let number = access.parse(ACCESS, read_access);
        let rule = Rule::new(&filter, Permission::from_number(number.unwrap_or(0)));
        match check(&rule) {
            Ok(None) => {}
            Ok(Some(warning)) => warnings.add(file, access.line(), warning),
            Err(problem) => access.refuse(problem),
        }
        rule
    };
    block.entries().into_iter().map(rule).collect()
}

/// A warning about a rule that will not do what it seems to.
///
/// # Errors
/// The rule denies, and is no topic filter.
pub(super) fn check(rule: &Rule) -> Result<Option<String>, String> {
    const FORM: &str =
        "+ and # must fill a whole level, and nothing may follow #, not even a space or a comment";
    let (filter, denies) = (rule.filter(), rule.permission() == Permission::Deny);
    let warning = match (rule.is_malformed(), denies) {
        (true, true) => {
            return Err(format!(
                "the deny rule {filter:?} is not a topic filter; {FORM}"
            ));
        }
        (true, false) => format!("is not a topic filter and grants nothing; {FORM}"),
        _ if filter.trim() != filter => {
            "matches only topics with the same spaces at the ends".to_owned()
        }
        _ if ["${username}", "${clientid}"]
            .iter()
            .any(|name| filter.contains(name)) =>
        {
            "takes ${...} literally; write %u for the user name, and %c for the client id"
                .to_owned()
        }
        _ => return Ok(None),
    };
    Ok(Some(format!("the rule {filter:?} {warning}")))
}
