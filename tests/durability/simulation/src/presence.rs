// SPDX-License-Identifier: Apache-2.0
//! Stands in for gossip. A node that is reachable, directly or through another node, is reported alive after a short
//! delay. An unreachable node is reported gone after a longer one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use corqtt_cluster::{
    Change, Event, GossipSettings, Identity, InvalidIdentity, NodeMetadata, NotJoined, Presence,
};
use corqtt_port::doubles::Dice;
use tokio::sync::mpsc;

use super::BoxFuture;
use crate::lock;

/// The longest delay before a node is reported alive, and the range of the delay before it is reported gone.
const SEEN_MS: u64 = 300;
const GONE_MS: (u64, u64) = (1_000, 4_000);
/// The capacity of a node's event queue, as with memberlist.
const EVENTS_MAX: usize = 256;

/// What one node gossips, and what it knows of the other nodes.
struct Member {
    /// Includes the node's name and metadata.
    settings: GossipSettings,
    address: SocketAddr,
    /// Counts the changes of the node's metadata.
    version: u64,
    events: mpsc::Sender<Event>,
    known: BTreeMap<usize, Known>,
}

#[derive(Debug)]
struct Known {
    metadata: NodeMetadata,
    version: u64,
    is_alive: bool,
    /// When the pending change will be reported.
    due_ms: Option<u64>,
}

/// The gossip state of all nodes.
#[derive(Clone)]
pub(super) struct Gossip(Arc<Mutex<Inner>>);

struct Inner {
    dice: Dice,
    members: BTreeMap<usize, Member>,
}

impl Gossip {
    pub(super) fn new(dice: Dice) -> Self {
        let members = BTreeMap::new();
        Self(Arc::new(Mutex::new(Inner { dice, members })))
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        lock(&self.0)
    }

    /// Adds a new process of `node`. Returns its handle and its events.
    pub(super) fn join(
        &self,
        node: usize,
        settings: GossipSettings,
    ) -> (Arc<dyn Presence>, mpsc::Receiver<Event>) {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let address = settings.advertise.unwrap_or(settings.bind);
        let mut inner = self.inner();
        // a restart counts as a change of the node's metadata
        let version = inner
            .members
            .get(&node)
            .map_or(0, |before| before.version + 1);
        let member = Member {
            settings,
            address,
            version,
            events: sender,
            known: BTreeMap::new(),
        };
        inner.members.insert(node, member);
        let gossip = self.clone();
        (
            Arc::new(GossipHandle {
                gossip,
                node,
                address,
            }),
            events,
        )
    }

    /// Reports the changes that are due. `reaches` says whether two nodes are connected, directly or through a third.
    pub(super) fn report(&self, now_ms: u64, reaches: impl Fn(usize, usize) -> bool) {
        let mut inner = self.inner();
        let Inner { dice, members } = &mut *inner;
        let advertised = members.iter().map(|(node, member)| {
            let GossipSettings {
                name,
                card: metadata,
                ..
            } = &member.settings;
            (
                *node,
                name.clone(),
                member.address,
                metadata.clone(),
                member.version,
            )
        });
        let advertised: Vec<_> = advertised.collect();
        for (me, member) in members {
            for (node, name, address, metadata, version) in &advertised {
                if node == me {
                    continue;
                }
                let is_there = reaches(*me, *node);
                let known = member.known.get(node);
                let is_news = match known {
                    Some(known) => {
                        known.is_alive != is_there || (is_there && known.version != *version)
                    }
                    None => is_there,
                };
                let known = member.known.entry(*node).or_insert_with(|| Known {
                    metadata: metadata.clone(),
                    version: *version,
                    is_alive: false,
                    due_ms: None,
                });
                if !is_news {
                    known.due_ms = None;
                    continue;
                }
                let due_ms = *known.due_ms.get_or_insert_with(|| {
                    now_ms
                        + if is_there {
                            dice.roll() % SEEN_MS
                        } else {
                            GONE_MS.0 + dice.roll() % (GONE_MS.1 - GONE_MS.0)
                        }
                });
                if due_ms > now_ms {
                    continue;
                }
                let event = if is_there {
                    Event::Seen {
                        name: name.clone(),
                        address: *address,
                        card: metadata.clone(),
                    }
                } else {
                    Event::Gone {
                        name: name.clone(),
                        card: known.metadata.clone(),
                    }
                };
                // if the queue is closed or full, a later step tries again
                if member.events.try_send(event).is_ok() {
                    if is_there {
                        (known.metadata, known.version) = (metadata.clone(), *version);
                    }
                    (known.is_alive, known.due_ms) = (is_there, None);
                }
            }
        }
    }
}

/// One process's handle to the gossip.
struct GossipHandle {
    gossip: Gossip,
    node: usize,
    address: SocketAddr,
}

impl GossipHandle {
    fn change(&self, change: Change<'_>) {
        if let Some(member) = self.gossip.inner().members.get_mut(&self.node) {
            change(&mut member.settings.card);
            member.version += 1;
        }
    }
}

impl Presence for GossipHandle {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn change_card<'a>(&'a self, change: Change<'a>) -> BoxFuture<'a, ()> {
        self.change(change);
        Box::pin(async {})
    }

    fn join(&self, _: Vec<String>, _: bool) -> BoxFuture<'_, Vec<NotJoined>> {
        Box::pin(async { Vec::new() })
    }

    fn change_seal(&self, _: &Identity, _: &[String]) -> Result<(), InvalidIdentity> {
        Ok(())
    }

    fn leave(&self) -> BoxFuture<'_, ()> {
        self.change(Box::new(|metadata| metadata.leaves = true));
        Box::pin(async {})
    }
}
