// SPDX-License-Identifier: Apache-2.0
//! Names the users whose own rules allow what a common grant refused in 0.7.0.

use std::collections::BTreeMap;

use super::Users;
use crate::file_rules::{WARNINGS_MAX, first_of};

/// For each common grant, the users whose own rules allow more than it does.
fn gains(users: &Users) -> BTreeMap<&str, Vec<&str>> {
    let mut gains = BTreeMap::<_, Vec<_>>::new();
    for (name, rules) in users.rules_by_user() {
        for common in rules.overridden() {
            gains.entry(common.filter()).or_default().push(name);
        }
    }
    gains
}

/// Names the first users who gain by each common grant. The start logs these too, since the users gain without an edit.
pub(super) fn gain_warnings(users: &Users) -> Vec<String> {
    let warning = |(filter, names): (&str, Vec<&str>)| {
        format!(
            "the common rule {filter:?} no longer limits these users, who gain what their own rules allow there: {}; to keep that limit, copy the rule into their acl",
            first_of(&names)
        )
    };
    gains(users).into_iter().map(warning).collect()
}

/// Names the users that [`gain_warnings`] only counts.
pub(crate) fn further_gains(users: &Users) -> impl Iterator<Item = String> {
    gains(users).into_iter().filter_map(|(filter, names)| {
        let further = names.get(WARNINGS_MAX..).filter(|it| !it.is_empty())?;
        Some(format!(
            "the further users who gain in spite of the common rule {filter:?}: {}",
            further.join(", ")
        ))
    })
}
