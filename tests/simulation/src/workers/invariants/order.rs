// SPDX-License-Identifier: Apache-2.0
//! While no node fails, an ordered group does the jobs of one publisher, key and QoS in the order of their publishing.

use std::collections::BTreeMap;

use super::super::group::Group;
use super::super::member::Member;
use super::super::record::{Job, Record};

pub(in super::super) fn check(
    record: &Record,
    groups: &[Group],
    members: &[Member],
) -> Option<String> {
    let mut latest = BTreeMap::new();
    for job in &record.jobs {
        let Some(done) = job.completions.first() else {
            continue;
        };
        let flow = (job.group, job.publisher, job.key, job.qos);
        if let Some(&(position, earlier)) = latest.get(&flow)
            && position > done.position
        {
            let (job, earlier) = (job.story(), Job::story(earlier));
            return Some(format!("order: {job} has overtaken {earlier}"));
        }
        if groups[job.group].is_ordered() && !may_have_stayed(job, &members[done.member]) {
            latest.insert(flow, (done.position, job));
        }
    }
    None
}

/// Whether a job may have stayed with a member while that was gone, as QoS 2 demands. Its key then goes on without it.
pub(super) fn may_have_stayed(job: &Job, member: &Member) -> bool {
    let done_ms = job.completions.first().map_or(u64::MAX, |done| done.at_ms);
    let mut departures_ms = member.departures_ms().iter();
    job.qos.min(member.profile.qos) == 2
        && departures_ms.any(|at_ms| (job.sent_ms..done_ms).contains(at_ms))
}
