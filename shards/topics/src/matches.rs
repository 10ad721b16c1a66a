// SPDX-License-Identifier: Apache-2.0
//! What one look for a topic finds.

use std::sync::Arc;

use corqtt_codec::QoS;

use crate::hash::stable;
use crate::interest::ShardId;
use crate::partition::{GROUP_BYTES_AT_ONCE, GROUPS_AT_ONCE, GroupsLeft};
use crate::subscription::{ClientKey, Subscription};

/// Who published, as far as the choice of receivers depends on it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Publisher {
    /// The publisher, if it is a client of this shard.
    pub client: Option<ClientKey>,
    /// [`Self::hash`] of its client id; for [`crate::Strategy::HashClient`].
    pub client_id_hash: u64,
    /// A random number, new for each message; for [`crate::Strategy::Random`].
    pub rng: u64,
}

impl Publisher {
    /// The same on every node: a client may connect to any of them.
    #[must_use]
    pub fn hash(client_id: &str) -> u64 {
        stable(client_id)
    }
}

/// A local client that gets the message, once however many of its filters match `[MQTT5-3.3.4-2]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hit {
    /// Who.
    pub client: ClientKey,
    pub(crate) ids_start: u32,
    pub(crate) ids_len: u32,
    /// The highest that was granted to a matching filter.
    pub qos: QoS,
    /// One of the matching subscriptions passes RETAIN on as published.
    pub retain_as_published: bool,
}

const _: () = assert!(size_of::<Hit>() == 16);

/// A shared group whose filter matches: one member gets the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupHit {
    /// Who it is, or which shard chooses.
    pub choice: Choice,
    /// The whole filter, `$share/GROUP/` included.
    pub filter: Arc<str>,
}

/// Where a message for a shared group goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// To a member on this shard.
    Local {
        /// The member.
        client: ClientKey,
        /// Its subscription.
        sub: Subscription,
        /// It is connected; otherwise the message waits in its session.
        online: bool,
    },
    /// To another shard, which chooses the member.
    Shard {
        /// The shard.
        shard: ShardId,
        /// A member's session there is persistent with QoS above 0: the publisher waits.
        persistent: bool,
        /// It was chosen for members that are connected.
        online: bool,
    },
}

/// Filled by [`crate::Partition::matches`]; meant to be used again and again, so that its memory is.
#[derive(Debug, Default)]
pub struct Matches {
    /// Local clients, each once.
    pub hits: Vec<Hit>,
    /// Other shards with plain subscribers, a bit each.
    pub shards: u64,
    /// Those of them that the publisher waits for.
    pub shards_persistent: u64,
    /// Shared groups, one choice each; groups with nobody to choose are left out.
    pub groups: Vec<GroupHit>,
    /// So many of them choose at once, and [`crate::GROUPS_AT_ONCE`] at most; 0: as many. It stays as it is set.
    pub groups_max: usize,
    /// Others are still to choose: [`crate::Partition::choose_more`].
    pub groups_left: Option<GroupsLeft>,
    /// Of the filters of `groups`: other shards are sent them.
    pub(crate) group_bytes: usize,
    /// What the look cost: filters that match, groups, and nodes of the trie that were visited for them; these not again while
    /// the topic stays the same.
    pub looked_at: usize,
    pub(crate) ids: Vec<u32>,
    /// (number of the hit, identifier) while hits are being gathered from several filters.
    pub(crate) gathered_ids: Vec<(u32, u32)>,
}

impl Matches {
    /// An empty one.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The identifiers of all subscriptions of this client that match `[MQTT5-3.3.4-3] [MQTT5-3.3.4-4]`.
    #[inline]
    #[must_use]
    pub fn subscription_ids(&self, hit: &Hit) -> &[u32] {
        &self.ids[hit.ids_start as usize..][..hit.ids_len as usize]
    }

    /// Nobody wants the message.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.hits.is_empty() && self.shards == 0 && self.groups.is_empty()
    }

    /// Groups that choose at once.
    pub(crate) fn groups_at_once(&self) -> usize {
        match self.groups_max {
            0 => GROUPS_AT_ONCE,
            most => most.min(GROUPS_AT_ONCE),
        }
    }

    /// Whether one more group may choose at once.
    #[inline]
    pub(crate) fn takes_group(&self, groups_max: usize) -> bool {
        self.groups.len() < groups_max && self.group_bytes < GROUP_BYTES_AT_ONCE
    }

    /// Forgets everything but the memory.
    pub fn clear(&mut self) {
        self.hits.clear();
        self.shards = 0;
        self.shards_persistent = 0;
        self.groups.clear();
        self.groups_left = None;
        self.group_bytes = 0;
        self.looked_at = 0;
        self.ids.clear();
        self.gathered_ids.clear();
    }

    /// Gives each hit its range of the gathered identifiers; linear in their number.
    pub(crate) fn arrange_ids(&mut self) {
        if self.gathered_ids.is_empty() {
            return;
        }
        let mut start = 0;
        for hit in &mut self.hits {
            hit.ids_start = start;
            start += hit.ids_len;
            hit.ids_len = 0;
        }
        self.ids.resize(start as usize, 0);
        for (at, id) in self.gathered_ids.drain(..) {
            let hit = &mut self.hits[at as usize];
            self.ids[(hit.ids_start + hit.ids_len) as usize] = id;
            hit.ids_len += 1;
        }
    }
}
