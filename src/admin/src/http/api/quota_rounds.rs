// SPDX-License-Identifier: Apache-2.0
//! Runs this node's rounds, in which it gets its shares of the tenants' quotas from its peers; see [`Round`].
//!
//! All tenants that are due share one request to each peer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corqtt_cluster::{NodeRow, Proposer};
use corqtt_shards::Probe;
use corqtt_shards::tenants::{Peers, Round, Tenant};
use futures_util::future::join_all;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::local::tenants::{FREED, QUOTAS};
use super::peers::members;
use crate::http::sources::Sources;

/// A peer that takes longer counts as cut off, and as holding nothing.
const ANSWER_MAX: Duration = Duration::from_secs(1);
const ATTEMPTS_MAX: u32 = 6;
const BATCH_MAX: usize = 1000;
/// A tenant's pause after a round that has found a quota used up. It bounds what a tenant's refused clients cost the cluster.
const PAUSE: Duration = Duration::from_millis(10);
const REFRESH_PERIOD: Duration = Duration::from_millis(500);

/// The first channel has each tenant at most once. The second gets a report only after a peer's round, and then a few dozen.
#[derive(Debug)]
struct Cluster(
    Proposer,
    UnboundedSender<Arc<Tenant>>,
    UnboundedSender<(String, u64)>,
);

impl Peers for Cluster {
    fn ask_for_round(&self, tenant: Arc<Tenant>) {
        // fails only while the broker stops
        let _ = self.1.send(tenant);
    }

    fn report_freed(&self, namespace: Arc<str>, bytes: u64) {
        let _ = self.2.send((namespace.to_string(), bytes));
    }

    fn find_client(&self, client_id: &str) -> (bool, bool) {
        let (row, _) = self.0.client(client_id);
        row.map_or((false, false), |row| (row.connected.is_some(), true))
    }
}

pub(crate) fn start(sources: &Arc<Sources>, cluster: &Proposer) {
    if let Some(tenants) = sources.api.tenants() {
        let ((sender, wanted), (reports, freed)) = (unbounded_channel(), unbounded_channel());
        tenants.connect(Box::new(Cluster(cluster.clone(), sender.clone(), reports)));
        tokio::spawn(run(sources.clone(), cluster.clone(), (sender, wanted)));
        tokio::spawn(report(sources.clone(), freed));
    }
}

/// Tells all peers of the queued bytes that this node has freed.
async fn report(sources: Arc<Sources>, mut freed: UnboundedReceiver<(String, u64)>) {
    let mut batch = Vec::new();
    while freed.recv_many(&mut batch, BATCH_MAX).await > 0
        && let Some(cluster) = &sources.cluster
    {
        let peers = peers_of(cluster);
        let tell = |peer| timeout(ANSWER_MAX, FREED.ask(&sources, peer, &batch));
        join_all(Vec::from_iter(peers.iter().map(tell))).await;
        batch.clear();
    }
}

fn peers_of(cluster: &Proposer) -> Vec<NodeRow> {
    let mut peers = members(cluster);
    peers.retain(|member| member.node != cluster.me());
    peers
}

type Channel = (UnboundedSender<Arc<Tenant>>, UnboundedReceiver<Arc<Tenant>>);

async fn run(sources: Arc<Sources>, cluster: Proposer, (again, mut wanted): Channel) {
    // the tenants that have found a quota used up, each with the end of its pause
    let mut paused = BTreeMap::<Arc<str>, Instant>::new();
    // the tenants that need another round although no client asks, each with whether its last one has lacked a peer
    let mut watched = BTreeMap::<Arc<str>, (Arc<Tenant>, bool)>::new();
    let mut refresh_at = Instant::now();
    loop {
        let mut due = Vec::new();
        if watched.is_empty() {
            if wanted.recv_many(&mut due, BATCH_MAX).await == 0 {
                return;
            }
            refresh_at = Instant::now() + REFRESH_PERIOD;
        } else if Instant::now() < refresh_at {
            let _ = timeout_at(refresh_at, wanted.recv_many(&mut due, BATCH_MAX)).await;
        } else {
            let mut members = cluster.status().members.into_iter();
            let is_whole =
                members.all(|member| member.is_linked || member.row.node == cluster.me());
            let stale = watched.extract_if(.., |_, (tenant, is_partial)| {
                !*is_partial || is_whole || tenant.needs_refresh()
            });
            due.extend(stale.map(|(_, (tenant, _))| tenant));
            refresh_at = Instant::now() + REFRESH_PERIOD;
        }
        paused.retain(|_, until| Instant::now() < *until);
        let later =
            Vec::from_iter(due.extract_if(.., |tenant| paused.contains_key(tenant.namespace())));
        if !later.is_empty() {
            let again = again.clone();
            tokio::spawn(async move {
                sleep(PAUSE).await;
                later
                    .into_iter()
                    .for_each(|tenant| drop(again.send(tenant)));
            });
        }
        for batch in due.chunks(BATCH_MAX) {
            let rounds = batch.iter().cloned().filter_map(Round::begin).collect();
            let (is_partial, short) = negotiate(&sources, &cluster, rounds).await;
            sources.shards.tell_each(|| Probe::Quotas);
            for tenant in batch {
                if is_partial || tenant.needs_refresh() {
                    watched.insert(tenant.namespace().clone(), (tenant.clone(), is_partial));
                }
            }
            let until = Instant::now() + PAUSE;
            paused.extend(short.into_iter().map(|namespace| (namespace, until)));
        }
    }
}

/// Returns whether a peer has not answered, and the tenants that have got less than they wanted.
async fn negotiate(
    sources: &Arc<Sources>,
    cluster: &Proposer,
    mut rounds: Vec<Round>,
) -> (bool, Vec<Arc<str>>) {
    let peers = peers_of(cluster);
    let (mut is_partial, mut short) = (false, Vec::new());
    for attempt in 0..ATTEMPTS_MAX {
        let claim = |round: &Round| {
            let wants = round.claim(peers.len() as u64 + 1);
            (round.tenant().namespace().to_string(), wants)
        };
        let args = (cluster.me().0.get(), rounds.iter().map(claim).collect());
        let asked_at = Instant::now();
        let asked = peers
            .iter()
            .map(|peer| timeout(ANSWER_MAX, QUOTAS.ask(sources, peer, &args)));
        let answers = Vec::from_iter(join_all(asked).await.into_iter().flatten().flatten());
        is_partial |= answers.len() < peers.len();
        let mut positions = 0..;
        rounds.retain(|round| {
            let at = positions.next().unwrap_or_default();
            let is_settled = round.settle(&Vec::from_iter(
                answers.iter().filter_map(|all| all.get(at).copied()),
            ));
            short.extend(round.is_short().then(|| round.tenant().namespace().clone()));
            !is_settled
        });
        // all tenants wait for these rounds, so a silent peer is waited for only once
        if rounds.is_empty() || asked_at.elapsed() >= ANSWER_MAX {
            break;
        }
        // lets the round of another node finish
        sleep(Duration::from_millis(1 << attempt)).await;
    }
    (is_partial, short)
}
