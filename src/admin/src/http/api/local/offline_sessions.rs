// SPDX-License-Identifier: Apache-2.0
//! Counts and ends this node's offline sessions of some age, or with matching client ids.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corqtt_port::inspect::Scanned;
use corqtt_port::kernel::{boottime_ns, wall_ns};
use corqtt_shards::{Glob, OfflineSession, Probe, SessionPruning};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::clients::rfc3339;
use crate::http::api::pruning::{EXAMPLES_MAX, NodePruned, Pace, detached, refused};
use crate::http::api::request::NodeRequest;
use crate::http::error::Failure;
use crate::http::sources::{Sources, own_name};

/// Bounds the time that a shard takes to compare a pattern with a client id.
const PATTERN_BYTES_MAX: usize = 256;

/// The arguments also have the qualified filters of the groups whose members are to be counted.
pub(crate) const FIND_OFFLINE: NodeRequest<(Criteria, BTreeSet<String>), Tally> =
    NodeRequest::slow("FindOffline", |sources, (criteria, groups)| {
        Box::pin(find(sources, criteria, groups))
    });
/// The arguments also have the caller's name, for the log.
pub(crate) const END_OFFLINE: NodeRequest<(Criteria, String), NodePruned> =
    NodeRequest::slow("EndOffline", |sources, (criteria, user)| {
        let deletion = end_and_log(sources.clone(), criteria.clone(), user.clone());
        Box::pin(detached(sources, deletion))
    });

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Criteria {
    /// The last connection has ended by this Unix time.
    pub(crate) left_by_ms: u64,
    pub(crate) pattern: Option<String>,
}

impl Criteria {
    pub(crate) fn glob(&self) -> Result<Option<Glob>, Failure> {
        let Some(pattern) = &self.pattern else {
            return Ok(None);
        };
        // an empty pattern may be a script's unset variable
        let fits = (1..=PATTERN_BYTES_MAX).contains(&pattern.len());
        let glob = fits.then(|| Glob::parse(pattern)).flatten();
        glob.map(Some).ok_or_else(|| {
            Failure::bad_request(format!(
                "match must be a pattern such as sensor-*, of 1 to {PATTERN_BYTES_MAX} bytes and without a single backslash at its end"
            ))
        })
    }

    fn for_shards(
        &self,
        sources: &Sources,
        ends_them: bool,
    ) -> Result<Arc<SessionPruning>, Failure> {
        let booted_at_ms = (wall_ns().cast_signed() - boottime_ns().cast_signed()) / 1_000_000;
        Ok(Arc::new(SessionPruning {
            search: sources.scope.search(""),
            pattern: self.glob()?,
            left_by_ms: (-booted_at_ms).saturating_add_unsigned(self.left_by_ms),
            ends_them,
        }))
    }
}

/// The selected sessions of one node or of several.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) sessions: u64,
    pub(crate) messages: u64,
    pub(crate) wills: u64,
    /// Those that have left last, since they are the likeliest to return.
    pub(crate) examples: Vec<Example>,
    /// How many of the sessions are members of each group.
    pub(crate) members: BTreeMap<String, u64>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = OfflineSession)]
pub(crate) struct Example {
    id: String,
    /// Empty on a single broker.
    node: String,
    /// RFC 3339.
    offline_since: String,
    /// Its messages that are queued or in flight.
    messages: u64,
}

impl Tally {
    pub(crate) fn add(&mut self, other: Self) {
        self.sessions += other.sessions;
        self.messages += other.messages;
        self.wills += other.wills;
        self.examples.extend(other.examples);
        (self.examples).sort_by(|one, other| other.offline_since.cmp(&one.offline_since));
        self.examples.truncate(EXAMPLES_MAX);
        for (group, count) in other.members {
            *self.members.entry(group).or_default() += count;
        }
    }

    fn of(mut sessions: Vec<OfflineSession>, groups: &BTreeSet<String>, node: &str) -> Self {
        let mut tally = Self::default();
        for session in &sessions {
            tally.sessions += 1;
            tally.messages += session.messages;
            tally.wills += u64::from(session.has_will);
            for group in session.groups.iter().filter_map(|own| groups.get(&**own)) {
                *tally.members.entry(group.clone()).or_default() += 1;
            }
        }
        sessions.sort_unstable_by_key(|session| session.offline_since_ms);
        let latest = sessions.into_iter().rev().take(EXAMPLES_MAX);
        tally.examples.extend(latest.map(|session| Example {
            id: session.client_id.into(),
            node: node.to_owned(),
            offline_since: rfc3339(session.offline_since_ms),
            messages: session.messages,
        }));
        tally
    }
}

async fn take_step(
    sources: &Sources,
    shard: usize,
    pruning: &Arc<SessionPruning>,
    from: u64,
) -> Result<Scanned<OfflineSession>, Failure> {
    let probe = |to| Probe::PruneSessions(pruning.clone(), from, to);
    sources.shards.ask(shard, probe).await?.map_err(refused)
}

async fn find(
    sources: &Sources,
    criteria: &Criteria,
    groups: &BTreeSet<String>,
) -> Result<Tally, Failure> {
    let (pruning, node) = (criteria.for_shards(sources, false)?, own_name(sources));
    let mut tally = Tally::default();
    for shard in 0..sources.shards.count() {
        let mut next = Some(0);
        while let Some(from) = next {
            let step = take_step(sources, shard, &pruning, from).await?;
            tally.add(Tally::of(step.rows, groups, &node));
            next = step.next;
        }
    }
    Ok(tally)
}

async fn end_and_log(sources: Arc<Sources>, criteria: Criteria, user: String) -> NodePruned {
    let mut pruned = NodePruned::default();
    let outcome = end(&sources, &criteria, &mut pruned).await;
    pruned.record_outcome(outcome);
    log::info!(
        user = user.as_str(),
        tenant = sources.scope.tenant().unwrap_or_default(),
        pattern = criteria.pattern.as_deref().unwrap_or("*"),
        left_by = rfc3339(criteria.left_by_ms).as_str(),
        sessions = pruned.deleted;
        "pruned offline sessions"
    );
    pruned
}

/// Returns false if the request's time is over first.
async fn end(
    sources: &Sources,
    criteria: &Criteria,
    pruned: &mut NodePruned,
) -> Result<bool, Failure> {
    let (pruning, mut pace) = (criteria.for_shards(sources, true)?, Pace::begin(sources));
    let mut moving = 0;
    for shard in 0..sources.shards.count() {
        let mut next = Some(0);
        while let Some(from) = next {
            let step = take_step(sources, shard, &pruning, from).await?;
            next = step.next;
            let ended = step.rows.iter().filter(|row| !row.is_moving).count();
            moving += step.rows.len() - ended;
            if ended > 0 {
                sources.shards.ask(shard, Probe::Commit).await?;
                pruned.deleted += ended as u64;
                if !pace.wait_for_next_step().await {
                    return Ok(false);
                }
            }
        }
    }
    if moving > 0 {
        pruned.gaps.problems.push(format!(
            "sessions that were moving to another node were left alone ({moving}); prune again"
        ));
    }
    Ok(true)
}
