// SPDX-License-Identifier: Apache-2.0
//! Stand-ins for the shards and the cluster, for tests.

use std::sync::Arc;

use corqtt_cluster::{CoreStatus, Incarnation, MemberStatus, NodeId, NodeRow, Tags};
use corqtt_port::admin::ShardMetrics;
use corqtt_port::mailbox::{self, Receiver};
use corqtt_shards::Probe;
use tokio::sync::watch;

use crate::shard_probes::ShardProbes;
use crate::shard_queries::{Phase, ShardQueries};
use crate::snapshot::Node;

/// A `ShardQueries` with the shards' ends of its mailboxes, for a runtime with a paused clock.
pub struct Rig {
    pub queries: Arc<ShardQueries>,
    inboxes: Vec<Receiver<Probe>>,
    pub phase: watch::Sender<Phase>,
}

impl Rig {
    pub fn new(shards: usize) -> Self {
        let mailboxes = (0..shards).map(|_| mailbox::polled().expect("an eventfd"));
        let (senders, inboxes) = mailboxes.unzip();
        let (tell, phase) = watch::channel(Phase::Serving);
        let node = Node::start(Arc::default(), None, false);
        Self {
            queries: Arc::new(ShardQueries::new(ShardProbes(senders), node, phase)),
            inboxes,
            phase: tell,
        }
    }

    /// The queries that a shard has received since the last call.
    pub(crate) fn questions(&self, shard: usize) -> Vec<Probe> {
        let mut taken = Vec::new();
        self.inboxes[shard].drain(&mut taken);
        taken
    }

    /// Answers a shard's outstanding queries, and returns their number.
    pub fn answer(&self, shard: usize, bytes_received: u64) -> usize {
        let questions = self.questions(shard);
        let count = questions.len();
        for probe in questions {
            let metrics = Box::new(ShardMetrics {
                bytes_received,
                ..ShardMetrics::default()
            });
            match probe {
                Probe::Metrics(to) => to.send(metrics).expect("its channel is kept"),
                Probe::PublishSystem(_, to) => to.send(()).expect("its channel is kept"),
                other => panic!("only queries are expected: {other:?}"),
            }
        }
        count
    }
}

/// The status of a leaderless cluster with these members, as the first of them sees it.
pub fn status_of(names: &[&str]) -> CoreStatus {
    let id = |id| NodeId::new(id).expect("it is not 0");
    let members = (1..).zip(names).map(|(number, name)| MemberStatus {
        row: NodeRow {
            node: id(number),
            name: (*name).into(),
            boot: Some(Incarnation(1)),
            is_live: true,
            is_dead: false,
        },
        votes: true,
        gossip: None,
        links: None,
        is_linked: false,
        tags: Tags::default(),
    });
    CoreStatus {
        node: id(1),
        cluster: None,
        leader: None,
        members: members.collect(),
        applied: 0,
        has_hung_disk: false,
        lease_until_ns: None,
    }
}
