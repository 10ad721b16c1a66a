// SPDX-License-Identifier: Apache-2.0
//! What this node can count of its cluster, for whoever watches it. Each look takes some locks for a moment and waits for
//! nothing else.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use compact_str::CompactString;
use corqtt_quic::{Link, LinkNumbers};
use tokio::sync::{mpsc, oneshot};

use crate::carrier::StreamNumbers;
use crate::entry::NodeId;
use crate::machine::TableNumbers;
use crate::raft::RaftNumbers;
use crate::threads::lock;

/// Peers that wait for this node's statistics; more get no answer.
const ASKING_MAX: usize = 64;

/// Numbers of the cluster, as this node sees it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CoreNumbers {
    /// Where raft stands here.
    pub raft: RaftNumbers,
    /// For how long the tables may still be trusted; zero: not now.
    pub lease: Duration,
    /// Of all nodes' routes.
    pub routes: TableNumbers,
    /// Of the clients.
    pub clients: TableNumbers,
    /// Of all nodes' wills.
    pub wills: TableNumbers,
    /// Who of the members is there.
    pub gossip: GossipNumbers,
    /// The other members.
    pub peers: Vec<PeerNumbers>,
}

/// Members by what gossip says of them; this node is alive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GossipNumbers {
    /// They are there.
    pub alive: usize,
    /// They said goodbye.
    pub left: usize,
    /// They are silent, or were never seen.
    pub dead: usize,
}

/// Another member, and the links that this node dials to it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PeerNumbers {
    /// Its name.
    pub name: CompactString,
    /// There is a link now.
    pub is_linked: bool,
    /// Links that there were after the first one.
    pub reconnects: u64,
    /// What all of them did; the round trip is the present one's.
    pub link: LinkNumbers,
    /// What they carry beside raft.
    pub streams: StreamNumbers,
}

/// What the links to each peer did, those that are over too.
#[derive(Clone, Debug, Default)]
pub(super) struct Tally(Arc<Mutex<BTreeMap<NodeId, Links>>>);

#[derive(Debug, Default)]
struct Links {
    begun: u64,
    over: LinkNumbers,
    present: Option<Link>,
}

impl Tally {
    pub(super) fn begun(&self, peer: NodeId, link: Link) {
        let mut tally = lock(&self.0);
        let links = tally.entry(peer).or_default();
        links.begun += 1;
        links.present = Some(link);
    }

    pub(super) fn ended(&self, peer: NodeId) {
        let mut tally = lock(&self.0);
        let links = tally.entry(peer).or_default();
        if let Some(link) = links.present.take() {
            links.over = sum(links.over, link.numbers());
        }
    }

    /// Without its name and streams.
    pub(super) fn of(&self, peer: NodeId) -> PeerNumbers {
        let tally = lock(&self.0);
        let Some(links) = tally.get(&peer) else {
            return PeerNumbers::default();
        };
        let present = links.present.as_ref().map(Link::numbers);
        PeerNumbers {
            is_linked: present.is_some(),
            reconnects: links.begun.saturating_sub(1),
            link: sum(links.over, present.unwrap_or_default()),
            ..PeerNumbers::default()
        }
    }
}

/// Of links that are over, and one behind them.
fn sum(over: LinkNumbers, last: LinkNumbers) -> LinkNumbers {
    LinkNumbers {
        round_trip: last.round_trip,
        sent_bytes: over.sent_bytes + last.sent_bytes,
        received_bytes: over.received_bytes + last.received_bytes,
        sent_packets: over.sent_packets + last.sent_packets,
        lost_packets: over.lost_packets + last.lost_packets,
    }
}

/// A peer's question for this node's statistics, to be answered with what the broker there can read.
pub type StatisticsAsked = oneshot::Sender<Vec<u8>>;

/// The way from peers to whoever knows this node's statistics.
#[derive(Clone, Debug, Default)]
pub(super) struct Statistics(Arc<OnceLock<mpsc::Sender<StatisticsAsked>>>);

impl Statistics {
    /// The questions from now on; nobody gets them any more if somebody has them already.
    pub(super) fn asked(&self) -> mpsc::Receiver<StatisticsAsked> {
        let (sender, asked) = mpsc::channel(ASKING_MAX);
        // without a sender it is over at once
        let _ = self.0.set(sender);
        asked
    }

    /// `None`: nobody answers.
    pub(super) async fn ask(&self) -> Option<Vec<u8>> {
        let (answer, answered) = oneshot::channel();
        self.0.get()?.try_send(answer).ok()?;
        answered.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_links_did_adds_up_and_the_round_trip_is_the_last_ones() {
        let link = |of: u64| LinkNumbers {
            round_trip: Duration::from_millis(of),
            sent_bytes: of,
            received_bytes: 2 * of,
            sent_packets: 3 * of,
            lost_packets: 4 * of,
        };
        let expected = LinkNumbers {
            round_trip: Duration::from_millis(10),
            ..link(11)
        };
        assert_eq!(sum(link(1), link(10)), expected);
    }

    #[tokio::test]
    async fn statistics_are_asked_of_whoever_takes_the_questions_first() {
        let statistics = Statistics::default();
        assert_eq!(statistics.ask().await, None, "nobody is there yet");
        let mut asked = statistics.asked();
        let answering = async {
            let answer = asked.recv().await.expect("a question");
            answer.send(vec![7]).expect("it is waited for");
        };
        let (answer, ()) = tokio::join!(statistics.ask(), answering);
        assert_eq!(answer, Some(vec![7]));
        assert!(statistics.asked().recv().await.is_none());
        drop(asked);
        assert_eq!(statistics.ask().await, None, "nobody is there any more");
    }
}
