// SPDX-License-Identifier: Apache-2.0
//! Sends dead letters again: fetches them from their node, and deletes them there once their receiver has them.
//!
//! A letter that is refused again holds up only the later ones that have to keep their order with it.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corqtt_bridges::{BridgeReport, BridgeState};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::bridges::BRIDGES;
use super::local::dead_letters::{
    DEAD_LETTERS, DELETE_LETTERS, FETCH_LETTERS, SEND_LETTER, Selection, Sending, decode,
};
use crate::http::error::Failure;
use crate::http::sources::Sources;

/// How long one request begins new letters.
const TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Resumption {
    /// The `resume` of the last answer. The letters before this id are not tried again.
    resume: Option<u64>,
}

#[derive(Debug, Default, Serialize, ToSchema)]
pub(super) struct Resent {
    /// Accepted by the receiver, and deleted.
    sent: u64,
    /// These stay. Except for a sink, so do the later ones of their topics or clients.
    failed: u64,
    /// Why the first has failed, or why the receiver takes none now.
    error: Option<String>,
    /// False if there were too many for one request, and some were sent; repeat it.
    complete: bool,
    /// Present if letters are left untried. Repeat the request with this parameter.
    #[serde(skip_serializing_if = "Option::is_none")]
    resume: Option<u64>,
}

/// One request's way through the letters.
struct Resending<'a> {
    sources: &'a Arc<Sources>,
    selection: &'a Selection,
    /// The node that sends the letters; `None` is this one.
    runner: Option<String>,
    /// The letters before this id have failed in an earlier request.
    first_untried: u64,
    /// A sink keeps no order, and writes a letter with its original time.
    keeps_order: bool,
    /// The hashes of the topics or clients that have a letter which stays.
    blocked: HashSet<u64>,
    hasher: RandomState,
    /// When the first letter was sent.
    began: Option<Instant>,
    is_over: bool,
    resent: Resent,
}

pub(super) async fn run(
    sources: Arc<Sources>,
    selection: Selection,
    Resumption { resume }: Resumption,
) -> Result<Resent, Failure> {
    let turn = sources.api.resending.try_lock();
    let _turn = turn.map_err(|_| {
        Failure::conflict("dead letters are being sent already; try again when that has ended")
    })?;
    let runner = find_runner(&sources, &selection.source).await;
    let resending = Resending {
        sources: &sources,
        selection: &selection,
        runner: runner.or_else(|| selection.node.clone()),
        first_untried: resume.unwrap_or(0),
        keeps_order: !selection.source.starts_with("sink/"),
        blocked: HashSet::new(),
        hasher: RandomState::new(),
        began: None,
        is_over: false,
        resent: Resent::default(),
    };
    resending.send_all().await
}

impl Resending<'_> {
    async fn send_all(mut self) -> Result<Resent, Failure> {
        let (sources, selection) = (self.sources, self.selection);
        let (holder, (mut from, mut to)) =
            (selection.node.as_deref(), selection.ids().into_inner());
        // a job that its worker refuses again is a new letter at once
        if to == u64::MAX {
            let mut listed = DEAD_LETTERS
                .ask_named(sources, holder, &())
                .await?
                .into_iter();
            let own = listed.find(|each| each.source == selection.source);
            to = own.and_then(|own| own.last_id).unwrap_or(to);
        }
        // otherwise the earlier letters are read again, to learn which later ones they block
        if !self.keeps_order {
            from = from.max(self.first_untried);
        }
        while !self.is_over && from <= to {
            let rest = selection.with_ids(&(from..=to));
            let letters = FETCH_LETTERS.ask_named(sources, holder, &rest).await?;
            let Some((last, _)) = letters.last() else {
                break;
            };
            from = last + 1;
            for ids in self.send_page(letters).await? {
                let run = selection.with_ids(&ids);
                let answer = DELETE_LETTERS.ask_named(sources, holder, &run).await?;
                self.resent.sent += answer.deleted;
            }
        }
        // a repeat without `resume` would only meet the same failures
        self.resent.complete = self.resent.resume.is_none() || self.resent.sent == 0;
        Ok(self.resent)
    }

    /// Returns the runs of letters that the receiver has accepted.
    async fn send_page(
        &mut self,
        letters: Vec<(u64, String)>,
    ) -> Result<Vec<RangeInclusive<u64>>, Failure> {
        let (mut sent, mut is_run) = (Vec::<RangeInclusive<u64>>::new(), false);
        for (id, letter) in letters {
            if self.began.is_some_and(|began| began.elapsed() >= TIME_MAX) {
                (self.resent.resume, self.is_over) = (Some(id), true);
            }
            if self.is_over {
                break;
            }
            let follows_sent = std::mem::take(&mut is_run);
            let decoded = decode(&letter).map_err(Failure::conflict)?;
            let key = self.hasher.hash_one(decoded.order_key());
            let is_due = id >= self.first_untried && !self.blocked.contains(&key);
            if is_due && self.send(letter).await {
                let first = sent.pop_if(|_| follows_sent).map_or(id, |run| *run.start());
                sent.push(first..=id);
                is_run = true;
            } else if self.keeps_order {
                self.blocked.insert(key);
            }
        }
        Ok(sent)
    }

    /// Returns whether the receiver has accepted the letter.
    async fn send(&mut self, letter: String) -> bool {
        self.began.get_or_insert_with(Instant::now);
        let source = self.selection.source.clone();
        let sending = Sending { source, letter };
        let answer = SEND_LETTER.ask_named(self.sources, self.runner.as_deref(), &sending);
        match answer.await {
            Ok(Ok(())) => return true,
            Ok(Err(refusal)) => _ = self.resent.error.get_or_insert(refusal),
            Err(outage) => (self.resent.error, self.is_over) = (Some(outage.detail), true),
        }
        self.resent.failed += 1;
        false
    }
}

/// The node that runs this source's bridge or sink. It may be connecting again.
pub(super) async fn find_runner(sources: &Arc<Sources>, source: &str) -> Option<String> {
    if !source.starts_with("bridge/") && !source.starts_with("sink/") {
        return None;
    }
    let is_it =
        |bridge: &BridgeReport| bridge.source() == source && bridge.state != BridgeState::Standby;
    let mut answers = BRIDGES.gather(sources, &()).await.answers.into_iter();
    answers.find_map(|(node, reports)| reports.iter().any(is_it).then_some(node))
}
