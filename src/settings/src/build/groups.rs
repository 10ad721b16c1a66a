// SPDX-License-Identifier: Apache-2.0
//! Settings of shared groups.

use std::time::Duration;

use corqtt_codec::TopicFilter;
use corqtt_codec::namespace::{ALL_TENANTS, SHARE_PREFIX, qualify_across};
use corqtt_shards::{DeclaredGroup, GroupSettings};
use corqtt_topics::{Strategy, is_node_local};

use super::Builder;
use crate::choices::Chosen;
use crate::layers::Values;
use crate::quantity;
use crate::table::ACK_TIMEOUT_SECS_MAX;

const NAME_RULE: &str =
    "is no name of a group; expected the NAME of $share/NAME/FILTER, without /, + and #";
/// Far below the limit of a store's keys, which also hold the tenant and the id of a segment.
const DECLARED_BYTES_MAX: usize = 4096;

impl Builder<'_> {
    /// Reads the keys that name single groups.
    pub(super) fn add_single_groups(&mut self, groups: &mut GroupSettings) {
        for (group, word) in self.values.map("mqtt.shared.groups") {
            if let Some(strategy) = Strategy::find(|choice| choice.name() == word) {
                groups.strategies.insert(group, strategy);
            } else {
                let names = Strategy::names();
                let text =
                    format!("group {group}: {word:?} is no strategy; expected one of {names}");
                self.refuse("mqtt.shared.groups", text);
            }
        }
        groups.windows = self.by_group(
            "mqtt.shared.windows",
            "is no window; expected 1 to 65535 messages",
            |text| text.parse().ok().filter(|messages: &u16| *messages > 0),
        );
        let least = GroupSettings::ATTEMPTS_MIN;
        let expected = format!(
            "expected {least} to 65535, or 0 for no limit; fewer attempts cannot show which job is at fault"
        );
        let is_limit = |count: &u16| !(1..least).contains(count);
        if !is_limit(&groups.attempts_max) {
            self.refuse("mqtt.shared.max-attempts", &expected);
        }
        groups.attempts_maxima = self.by_group(
            "mqtt.shared.attempts",
            &format!("is no limit of attempts; {expected}"),
            |text| text.parse().ok().filter(is_limit),
        );
        groups.ack_timeouts = self.by_group(
            "mqtt.shared.ack-timeouts",
            "is no timeout; expected a time of up to 30 days, such as 90s or 2h, or 0 for none",
            ack_timeout,
        );
        for (origin, values) in self.values.items("mqtt.shared.declared") {
            let tenant = self.tenant(values, "mqtt.shared.declared[].tenant", false);
            match declared(values, tenant, &groups.declared) {
                Ok(group) => groups.declared.push(group),
                Err(why) => self.problems.push(origin.problem(why)),
            }
        }
    }

    /// Reads a key that has a value for each of some groups' names. `wrong` follows a text that `read` does not take.
    fn by_group<T, C: FromIterator<(String, T)>>(
        &mut self,
        key: &'static str,
        wrong: &str,
        read: impl Fn(&str) -> Option<T>,
    ) -> C {
        let mut entries = Vec::new();
        for (group, text) in self.values.map(key) {
            match read(&text) {
                _ if !is_group_name(&group) => self.refuse(key, format!("{group:?} {NAME_RULE}")),
                Some(value) => entries.push((group, value)),
                None => self.refuse(key, format!("group {group}: {text:?} {wrong}")),
            }
        }
        entries.into_iter().collect()
    }
}

fn is_group_name(name: &str) -> bool {
    !name.is_empty() && !name.contains(['/', '+', '#', '\0'])
}

fn ack_timeout(text: &str) -> Option<Duration> {
    let seconds = quantity::number(text).map(Duration::from_secs);
    let timeout = seconds.or_else(|| quantity::duration(text));
    timeout.filter(|timeout| timeout.as_secs() <= ACK_TIMEOUT_SECS_MAX)
}

fn declared(
    values: &Values,
    tenant: Option<String>,
    earlier: &[DeclaredGroup],
) -> Result<DeclaredGroup, String> {
    let text = |name: &str| values.text(&format!("mqtt.shared.declared[].{name}"));
    let (name, filter) = text("group")
        .zip(text("filter"))
        .ok_or("a declared group needs group and filter, like {group: workers, filter: jobs/#}")?;
    if !is_group_name(&name) {
        return Err(format!("{name:?} {NAME_RULE}"));
    }
    let group = DeclaredGroup {
        queue_full: values.get("mqtt.shared.declared[].queue-full"),
        ..DeclaredGroup::new(&name, &filter, tenant)
    };
    let is_across = group.tenant.is_none() && filter.starts_with(ALL_TENANTS);
    let why = if filter.starts_with(SHARE_PREFIX) {
        "write the filter without $share/NAME/"
    } else if group.filter.len() > DECLARED_BYTES_MAX {
        "its name and filter are too long; they may have about 4,000 bytes together"
    } else if TopicFilter::parse(&group.filter).is_err() {
        "its filter is not valid; + and # must be whole levels, and # the last one"
    } else if is_node_local(&filter) {
        "these $SYS messages stay on their node, and never wait in a backlog; choose another filter"
    } else if is_across && qualify_across(&group.filter).is_none() {
        "its filter names no topic of a tenant; write $tenants/NAME/FILTER or $tenants/+/FILTER"
    } else if earlier.contains(&group) {
        "it is declared twice with this filter and tenant; leave one out"
    } else {
        return Ok(group);
    };
    Err(format!("group {name}: {why}"))
}
