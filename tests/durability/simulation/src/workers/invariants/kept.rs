// SPDX-License-Identifier: Apache-2.0
//! Every acknowledged job is done, except a QoS 2 job that was sent to a session which has ended.

use super::super::group::Lifetime;
use super::super::member::{Member, NOTICED_MS};
use super::super::record::{Job, Record};

pub(in super::super) fn check(record: &Record, members: &[Member]) -> Option<String> {
    let has_ended = |member: &&Member| {
        member.profile.lifetime != Lifetime::Lasting
            && member.profile.qos == 2
            && !member.is_present()
    };
    let mut ended = Vec::from_iter(members.iter().filter(has_ended).map(|member| {
        let receive_maximum = member.profile.receive_maximum.unwrap_or(u16::MAX);
        (member, receive_maximum)
    }));
    ended.sort_by_key(|(member, _)| member.departures_ms().last().copied());
    // a member has not read all that it was sent, so it explains any jobs of its time, up to its Receive Maximum
    let mut is_explained = |job: &Job| {
        let reader = job.arrivals.iter().find(|arrival| arrival.qos == 2);
        let mut holders = ended.iter_mut().filter(|(member, left)| match reader {
            Some(arrival) => arrival.member == member.number,
            None => {
                let ended_ms = member.departures_ms().last().copied().unwrap_or(0);
                member.group == job.group && *left > 0 && job.sent_ms <= ended_ms + NOTICED_MS
            }
        });
        let holder = holders.next().filter(|_| job.qos == 2);
        holder
            .map(|(_, left)| *left = left.saturating_sub(1))
            .is_some()
    };
    let owed = record.jobs.iter().filter(|job| job.is_owed());
    let lost = Vec::from_iter(owed.filter(|job| !is_explained(job)));
    let (count, first) = (lost.len(), lost.first()?.story());
    Some(format!("kept: {count} jobs were not done, first {first}"))
}
