// SPDX-License-Identifier: Apache-2.0
//! Reads the rules that stand in files.

use corqtt_topics::acl::{Permission, Rule};

use crate::settings::side_file::Field;

/// Reads a YAML block from filter to access. An empty access denies, as in comqtt.
pub(super) fn read_rules(block: Field<'_>) -> Vec<Rule> {
    let rule = |(filter, access): (String, Field<'_>)| {
        let expected = "0 (deny), 1 (read), 2 (write) or 3 (both)";
        let access = access.parse(expected, |text| text.trim().parse().ok());
        Rule::new(&filter, Permission::from_number(access.unwrap_or(0)))
    };
    block.entries().into_iter().map(rule).collect()
}
