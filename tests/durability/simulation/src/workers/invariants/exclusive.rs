// SPDX-License-Identifier: Apache-2.0
//! While no node fails, two connected members of an ordered group never hold jobs of the same key.

use std::collections::BTreeMap;

use super::super::group::Group;
use super::super::member::Member;
use super::super::record::Record;
use super::order::may_have_stayed;

pub(in super::super) fn check(
    record: &Record,
    groups: &[Group],
    members: &[Member],
    is_troubled: bool,
) -> Option<String> {
    let mut holders = BTreeMap::new();
    for member in members
        .iter()
        .filter(|each| groups[each.group].is_ordered())
    {
        let jobs = member.held().map(|held| &record.jobs[held.job]);
        for job in jobs.filter(|job| !may_have_stayed(job, member, is_troubled)) {
            let holder = holders.entry((job.group, job.key));
            let (holder, other) = *holder.or_insert((member.number, job));
            if holder != member.number {
                let (job, other) = (job.story(), other.story());
                return Some(format!("exclusive: two members hold {job} and {other}"));
            }
        }
    }
    None
}
