// SPDX-License-Identifier: Apache-2.0
//! Where all members subscribe at QoS 2, a QoS 2 job is sent to one member only, and is done once at most.

use super::super::group::Group;
use super::super::record::{Job, Record};

pub(in super::super) fn check(record: &Record, groups: &[Group]) -> Option<String> {
    let is_repeated = |job: &&Job| {
        let mut pairs = job.arrivals.windows(2);
        job.qos == 2
            && groups[job.group].is_exactly_once()
            && (job.completions.len() > 1 || pairs.any(|pair| pair[0].member != pair[1].member))
    };
    let job = record.jobs.iter().find(is_repeated)?;
    Some(format!("once: {} came twice", job.story()))
}
