// SPDX-License-Identifier: Apache-2.0
//! The limits and quotas that a seed draws.

use std::fmt;

use corqtt_settings::Limit;
use corqtt_shards::QueueFull;
use corqtt_shards::tenants::Quota;

use super::super::world::World;
use super::subscriber::ROLES;

/// One size for each way in which the store holds a message of several queues: apart, shared within a commit, always shared.
const PAYLOAD_BYTES: [u64; 4] = [40, 200, 600, 4_200];
/// About what a topic and the store's entry add to a payload.
const OVERHEAD_BYTES: u64 = 48;
const POLICIES: [QueueFull; 6] = [
    QueueFull::DropOldest,
    QueueFull::DropOldest,
    QueueFull::DropOldest,
    QueueFull::DropNew,
    QueueFull::Reject,
    QueueFull::Disconnect,
];
/// The ranges of `queued-bytes`, `queue-messages` and the quota `queued_bytes`, each in messages.
const NODE_MESSAGES: (u64, u64) = (30, 100);
const QUEUE_MESSAGES: (u64, u64) = (8, 40);
const TENANT_MESSAGES: (u64, u64) = (40, 200);
/// The range of what the other quotas leave for visitors, when all subscribers and publishers are connected.
const SPARE: (u64, u64) = (1, 4);
const MANY_VISITORS: u64 = 10;

#[derive(Debug)]
pub(super) struct Limits {
    /// The size of each payload.
    pub(super) payload_bytes: u64,
    pub(super) queue_full: QueueFull,
    pub(super) queued_bytes: Option<u64>,
    pub(super) queue_messages: Option<u64>,
    pub(super) visitors: u64,
    /// The quotas for clients and subscriptions are just enough for all at once.
    pub(super) admits_all: bool,
    /// By [`Quota`]; 0: no limit.
    quotas: [u64; Quota::COUNT],
}

impl Limits {
    pub(super) fn draw(world: &mut World) -> Self {
        let payload_bytes = world.pick(&PAYLOAD_BYTES);
        let message_bytes = payload_bytes + OVERHEAD_BYTES;
        let clients = (ROLES.len() + world.nodes.len()) as u64;
        let subscriptions = ROLES.iter().map(|role| role.filters.len() as u64).sum();
        let mut quotas = [0; Quota::COUNT];
        let (spare, admits_all, mut visitors) = (world.between(SPARE), world.chance(2), 0);
        if world.has_tenants {
            for (quota, least) in [
                (Quota::Connections, clients),
                (Quota::Sessions, clients),
                (Quota::Subscriptions, subscriptions),
            ] {
                if world.chance(2) {
                    quotas[quota as usize] = least + spare;
                    visitors = if admits_all { spare } else { MANY_VISITORS };
                }
            }
            if !world.chance(3) {
                let bytes = world.between(TENANT_MESSAGES) * message_bytes;
                quotas[Quota::QueuedBytes as usize] = bytes;
            }
        }
        let queue_messages = world.chance(4).then(|| world.between(QUEUE_MESSAGES));
        let has_other = queue_messages.is_some() || quotas[Quota::QueuedBytes as usize] > 0;
        let has_queued_bytes = !has_other || world.chance(2);
        Self {
            payload_bytes,
            queue_full: world.pick(&POLICIES),
            queued_bytes: has_queued_bytes.then(|| world.between(NODE_MESSAGES) * message_bytes),
            queue_messages,
            visitors,
            admits_all,
            quotas,
        }
    }

    /// Called before the cluster is founded.
    pub(super) fn apply(&self, world: &mut World) {
        let node_bytes = self.queued_bytes.map_or(Limit::None, Limit::Max);
        for node in &mut world.nodes {
            node.limit_queues(self.queue_messages, node_bytes, self.queue_full);
        }
        world.quotas = self.quotas;
    }

    pub(super) fn quota(&self, quota: Quota) -> Option<u64> {
        Some(self.quotas[quota as usize]).filter(|limit| *limit > 0)
    }
}

impl fmt::Display for Limits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (bytes, policy) = (self.payload_bytes, self.queue_full);
        write!(
            f,
            "payloads of {bytes} bytes, {} visitors, {policy:?}",
            self.visitors
        )?;
        let own = [
            ("queued-bytes", self.queued_bytes),
            ("queue-messages", self.queue_messages),
        ];
        let quotas = Quota::ALL.map(|quota| (quota.name(), self.quota(quota)));
        for (name, limit) in own.into_iter().chain(quotas) {
            if let Some(limit) = limit {
                write!(f, ", {name} {limit}")?;
            }
        }
        Ok(())
    }
}
