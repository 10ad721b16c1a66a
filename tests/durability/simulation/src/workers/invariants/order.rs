// SPDX-License-Identifier: Apache-2.0
//! An ordered group does the jobs of one publisher, key and QoS in the order of their publishing.

use std::collections::BTreeMap;
use std::ops::Range;

use super::super::group::Group;
use super::super::member::{Member, NOTICED_MS};
use super::super::record::{Job, Record};
use super::waiting::AWAY_MS;

/// `is_troubled`: nodes fail in this run, or their streams are delayed.
pub(in super::super) fn check(
    record: &Record,
    groups: &[Group],
    members: &[Member],
    is_troubled: bool,
) -> Option<String> {
    let mut latest = BTreeMap::new();
    for job in &record.jobs {
        let Some(done) = job.completions.first() else {
            continue;
        };
        let flow = (job.group, job.publisher, job.key, job.qos);
        if let Some(&(position, earlier)) = latest.get(&flow)
            && position > done.position
            && !(is_troubled && is_bound_first(earlier, job))
        {
            let (job, earlier) = (job.story(), Job::story(earlier));
            return Some(format!("order: {job} has overtaken {earlier}"));
        }
        let group = &groups[job.group];
        if group.is_ordered() && !may_have_stayed(job, &members[done.member], is_troubled) {
            latest.insert(flow, (done.position, job));
        }
    }
    None
}

/// Whether a member has read the `earlier` job at QoS 2 before any has read `job`. If that member's node is given up, the key goes
/// on while the member works.
fn is_bound_first(earlier: &Job, job: &Job) -> bool {
    let arrivals = earlier.arrivals.first().zip(job.arrivals.first());
    arrivals.is_some_and(|(earlier, later)| earlier.qos == 2 && earlier.at_ms <= later.at_ms)
}

/// Whether a job may have stayed with a member that was gone for some seconds, as QoS 2 demands. Its key then goes on without
/// it. In a troubled run, any absence may do that.
pub(super) fn may_have_stayed(job: &Job, member: &Member, is_troubled: bool) -> bool {
    let done_ms = job.completions.first().map_or(u64::MAX, |done| done.at_ms);
    let frees_key = |absence: &Range<u64>| {
        absence.start < done_ms
            && job.sent_ms < absence.end
            && (absence.end - absence.start >= AWAY_MS - NOTICED_MS || is_troubled)
    };
    job.qos.min(member.profile.qos) == 2 && member.absences().iter().any(frees_key)
}
