// SPDX-License-Identifier: Apache-2.0
//! This node's clients, filtered and sorted.

use corqtt_shards::{Measure, Probe, Ranking};
use serde::{Deserialize, Serialize};
use utoipa::IntoParams;

use super::clients::Client;
use crate::http::api::paging::{Found, Window};
use crate::http::api::request::NodeRequest;
use crate::http::api::values::{duration_ms, network};
use crate::http::error::Failure;
use crate::http::sources::{Sources, own_name};

const MEASURES: [(&str, Measure); 9] = [
    ("received_rate", Measure::ReceivedRate),
    ("sent_rate", Measure::SentRate),
    ("bytes", Measure::Bytes),
    ("queue", Measure::Queued),
    ("inflight", Measure::Inflight),
    ("dropped", Measure::Dropped),
    ("refused", Measure::Refused),
    ("reconnects", Measure::Reconnects),
    ("offline", Measure::Offline),
];

pub(crate) const RANK: NodeRequest<(Selection, Window), Found<Rank>> =
    NodeRequest::scan("Rank", |sources, (selection, window)| {
        Box::pin(rank(sources, selection, window))
    });
pub(crate) const DESCRIBE: NodeRequest<Vec<Rank>, Vec<(usize, Client)>> =
    NodeRequest::quick("Describe", |sources, ranks| {
        Box::pin(describe(sources, ranks))
    });

/// With any of these parameters, the answer is always one page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(crate) struct Selection {
    /// Highest first: `received_rate`, `sent_rate`, `bytes`, `queue`, `inflight`, `dropped`, `refused`, `reconnects`, or
    /// `offline` for the time without a connection.
    sort: String,
    /// `online` or `offline`.
    state: String,
    /// Only clients that have been offline for at least so long: seconds, or a duration such as `7d`.
    offline_for: String,
    /// A node's name.
    node: String,
    /// An IP address, or a range such as `10.1.0.0/16`.
    address: String,
}

impl Selection {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn ranking(&self) -> Result<Ranking, Failure> {
        let mut ranking = Ranking::default();
        ranking.measure = MEASURES
            .iter()
            .find(|(name, _)| *name == self.sort)
            .map(|(_, measure)| *measure);
        if ranking.measure.is_none() && !self.sort.is_empty() {
            return Err(Failure::bad_request(format!(
                "sort must be one of {}",
                MEASURES.map(|(name, _)| name).join(", ")
            )));
        }
        ranking.is_online = match self.state.as_str() {
            "" => None,
            "online" => Some(true),
            "offline" => Some(false),
            _ => return Err(Failure::bad_request("state must be online or offline")),
        };
        if !self.offline_for.is_empty() {
            ranking.offline_ms_min = Some(duration_ms("offline_for", &self.offline_for)?);
        }
        if !self.address.is_empty() {
            ranking.network = Some(network(&self.address)?);
        }
        Ok(ranking)
    }
}

/// A client's place in a ranking.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Rank {
    value: f64,
    node: String,
    shard: usize,
    id: Box<str>,
}

/// Keeps the `count` highest, and the order of equal ones.
pub(crate) fn keep_highest(ranks: &mut Vec<Rank>, count: usize) {
    ranks.sort_by(|one, other| other.value.total_cmp(&one.value));
    ranks.truncate(count);
}

/// The first `window.take` clients.
async fn rank(
    sources: &Sources,
    selection: &Selection,
    window: &Window,
) -> Result<Found<Rank>, Failure> {
    let (probes, node, count) = (&sources.shards, own_name(sources), window.take as usize);
    let mut ranking = selection.ranking()?;
    ranking.search = sources.scope.search(&window.search);
    let mut found = Found::NONE;
    if !selection.node.is_empty() && selection.node != node {
        return Ok(found);
    }
    for shard in 0..probes.count() {
        let mut next = Some(0);
        while let Some(from) = next {
            ranking.from = from;
            let probe = |to| Probe::Rank(ranking.clone(), to);
            let step = probes.ask(shard, probe).await?;
            found.total += step.matched;
            let ranks = step.rows.into_iter().map(|(value, id)| Rank {
                value,
                node: node.clone(),
                shard,
                id,
            });
            found.items.extend(ranks);
            keep_highest(&mut found.items, count);
            let last = found.items.last().filter(|_| found.items.len() == count);
            ranking.floor = last.map(|last| last.value);
            next = step.next;
        }
    }
    Ok(found)
}

/// The clients of this node among `ranks` that are still there, each with its position.
async fn describe(sources: &Sources, ranks: &[Rank]) -> Result<Vec<(usize, Client)>, Failure> {
    let (node, probes) = (own_name(sources), &sources.shards);
    let mut asked = Vec::new();
    for (position, rank) in ranks.iter().enumerate() {
        if rank.node == node {
            let probe = |to| Probe::Client((*rank.id).into(), to);
            asked.push((position, probes.ask(rank.shard, probe)));
        }
    }
    let mut clients = Vec::new();
    for (position, report) in asked {
        if let Some(report) = report.await? {
            clients.push((position, Client::new(report, &node)));
        }
    }
    Ok(clients)
}
