// SPDX-License-Identifier: Apache-2.0
//! One output, as all threads of a node see it.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::sync::{Arc, Mutex};

use corqtt_codec::namespace;
use corqtt_port::locks::lock;
use corqtt_session::{QueueFull, SessionKind};

use super::directory::{Directory, Lane, Layout, Size, Spool};
use super::pressure::{Fill, Level, Pressure, TenantBytes};

/// Stands for no limit, and leaves room for sums.
pub(super) const UNLIMITED: u64 = 1 << 56;

/// About what a message takes beyond its size, in the store or in memory.
pub(super) const fn entry_bytes(is_stored: bool) -> u64 {
    if is_stored { 48 } else { 192 }
}

/// What an output is. Its name begins with the kind's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputKind {
    Sink,
    Bridge,
    /// A declared group. Its qualified filter follows.
    Group,
    Webhook,
    Kafka,
    DeadLetters,
    /// Presence topics, or a program's `on_event`.
    Events,
}

impl OutputKind {
    const NAMES: [(Self, &str); 7] = [
        (Self::Sink, "sink"),
        (Self::Bridge, "bridge"),
        (Self::Group, "group"),
        (Self::Webhook, "webhook"),
        (Self::Kafka, "kafka"),
        (Self::DeadLetters, "dead-letters"),
        (Self::Events, "events"),
    ];

    #[must_use]
    pub const fn name(self) -> &'static str {
        Self::NAMES[self as usize].1
    }

    /// The name of the output of this kind that the settings call `own`, such as `sink/archive`.
    #[must_use]
    pub fn output(self, own: &str) -> String {
        format!("{}/{own}", self.name())
    }

    /// The name of the output that a sink's or a bridge's session belongs to.
    #[must_use]
    pub fn output_of_session(client_id: &str) -> Option<String> {
        match SessionKind::split(client_id) {
            (SessionKind::Sink, name) => Some(Self::Sink.output(name)),
            (SessionKind::Bridge, name) => Some(Self::Bridge.output(name)),
            _ => None,
        }
    }

    /// Whether its messages come through subscriptions, and so from all nodes.
    #[must_use]
    pub const fn subscribes(self) -> bool {
        matches!(self, Self::Sink | Self::Bridge | Self::Group)
    }

    /// The spool of a kind that only a later release knows is kept as a removed webhook's.
    fn of(output: &str) -> Self {
        let first = output.split('/').next();
        let known = Self::NAMES
            .into_iter()
            .find(|(_, name)| first == Some(name));
        known.map_or(Self::Webhook, |(kind, _)| kind)
    }
}

/// What the settings say of an output. The [limits of `mqtt.limits`](super::OutputLimits) fill the gaps of one that subscribes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// For an output that subscribes: the qualified filters whose QoS 1 and 2 messages it queues.
    pub filters: Vec<String>,
    /// `None`: it refuses.
    pub queue_full: Option<QueueFull>,
    /// A limit below its share, if the store keeps the queue.
    pub stored_bytes_max: Option<u64>,
    /// The same for a queue in memory.
    pub memory_bytes_max: Option<u64>,
    /// Its queue is in memory even if the node has a store.
    pub is_in_memory: bool,
    /// It takes the messages of several tenants.
    pub is_shared: bool,
}

/// What follows from an output's terms and its share.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) queue_full: QueueFull,
    pub(super) bytes: u64,
    /// 0: no limit.
    pub(super) count: u64,
    pub(super) is_stored: bool,
    pub(super) is_limited_by_share: bool,
}

pub struct Output {
    name: Arc<str>,
    kind: OutputKind,
    /// `None` while the settings lack the output.
    terms: Mutex<Option<Arc<Terms>>>,
    bytes: AtomicU64,
    count: AtomicU64,
    bytes_max: AtomicU64,
    count_max: AtomicU64,
    /// A [`QueueFull`].
    queue_full: AtomicU8,
    is_stored: AtomicBool,
    is_limited_by_share: AtomicBool,
    is_shared: AtomicBool,
    has_remote: AtomicBool,
    remote: Mutex<Pressure>,
    tenants: Mutex<TenantBytes>,
    dropped: AtomicU64,
    refused: AtomicU64,
    directory: Mutex<Directory>,
    on_growth: Mutex<Option<Box<dyn Fn() + Send>>>,
}

impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl Output {
    pub(super) fn new(name: Arc<str>) -> Self {
        Self {
            kind: OutputKind::of(&name),
            name,
            terms: Mutex::default(),
            bytes: 0.into(),
            count: 0.into(),
            bytes_max: UNLIMITED.into(),
            count_max: 0.into(),
            queue_full: (QueueFull::Reject as u8).into(),
            is_stored: false.into(),
            is_limited_by_share: false.into(),
            is_shared: false.into(),
            has_remote: false.into(),
            remote: Mutex::default(),
            tenants: Mutex::default(),
            dropped: 0.into(),
            refused: 0.into(),
            directory: Mutex::default(),
            on_growth: Mutex::default(),
        }
    }

    /// Such as `sink/archive`, or `kafka`.
    #[must_use]
    pub const fn name(&self) -> &Arc<str> {
        &self.name
    }

    #[must_use]
    pub const fn kind(&self) -> OutputKind {
        self.kind
    }

    /// `None`: the output was removed from the settings.
    #[must_use]
    pub fn terms(&self) -> Option<Arc<Terms>> {
        lock(&self.terms).clone()
    }

    /// What waits for the output on this node.
    #[must_use]
    pub fn size(&self) -> Size {
        Size {
            count: self.count.load(Relaxed),
            bytes: self.bytes.load(Relaxed),
        }
    }

    /// What a message of `bytes` adds to the size.
    #[must_use]
    pub fn weight(&self, bytes: usize) -> u64 {
        bytes as u64 + entry_bytes(self.is_stored())
    }

    /// The size at which the output is full; `None` without a limit.
    #[must_use]
    pub fn bytes_max(&self) -> Option<u64> {
        Some(self.bytes_max.load(Relaxed)).filter(|bytes| *bytes < UNLIMITED)
    }

    /// Whether that size is its share of the room, and not a limit of its own.
    #[must_use]
    pub fn is_limited_by_share(&self) -> bool {
        self.is_limited_by_share.load(Relaxed)
    }

    /// The count at which the output is full; `None` without a limit.
    #[must_use]
    pub fn count_max(&self) -> Option<u64> {
        Some(self.count_max.load(Relaxed)).filter(|count| *count > 0)
    }

    /// Whether the settings have it, and it is one of those that divide the outputs' room.
    pub(super) fn has_share(&self) -> bool {
        !matches!(self.kind, OutputKind::DeadLetters | OutputKind::Events)
            && lock(&self.terms).is_some()
    }

    /// How much of its limit the output uses: 1 when it is full.
    #[must_use]
    pub fn used_part(&self) -> f64 {
        let fill = self.fill(0);
        fill.used as f64 / fill.limit.max(1) as f64
    }

    /// What the output does when it is full. Never [`QueueFull::Disconnect`].
    #[inline]
    #[must_use]
    pub fn queue_full(&self) -> QueueFull {
        let policy = self.queue_full.load(Relaxed);
        let mut policies = [QueueFull::Reject, QueueFull::DropOldest].into_iter();
        (policies.find(|known| *known as u8 == policy)).unwrap_or(QueueFull::DropNew)
    }

    /// Whether the output refuses messages when it is full, instead of dropping any.
    #[inline]
    #[must_use]
    pub fn refuses(&self) -> bool {
        self.queue_full.load(Relaxed) == QueueFull::Reject as u8
    }

    /// Whether the store keeps what is added to the queue.
    #[inline]
    #[must_use]
    pub fn is_stored(&self) -> bool {
        self.is_stored.load(Relaxed)
    }

    /// Whether it takes the messages of several tenants.
    #[inline]
    pub(crate) fn is_shared(&self) -> bool {
        self.is_shared.load(Relaxed)
    }

    /// The messages and events that had no room, since the start.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Relaxed)
    }

    /// The messages that this node has refused for the output, since the start.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    pub fn count_dropped(&self, count: u64) {
        self.dropped.fetch_add(count, Relaxed);
    }

    pub(crate) fn count_refused(&self) {
        self.refused.fetch_add(1, Relaxed);
    }

    /// The levels that this node's queue causes. An output that drops instead of refusing has none.
    #[must_use]
    pub fn pressure(&self) -> Pressure {
        let fill = self.fill(0);
        if !fill.is_near() || !self.refuses() {
            return Pressure::default();
        }
        let plain = fill.plain_level();
        if !self.is_shared() {
            return Pressure {
                plain,
                tenants: plain,
                ..Pressure::default()
            };
        }
        let (bytes, tenants) = (lock(&self.tenants), fill.tenant_level(0));
        let levels = (bytes.all()).map(|(tenant, own)| (tenant, fill.tenant_level(own)));
        let higher = levels.filter(|(_, level)| *level > tenants);
        Pressure {
            plain: fill.level_beside(&bytes),
            tenants,
            by_tenant: higher
                .map(|(tenant, level)| (tenant.to_owned(), level))
                .collect(),
        }
    }

    /// The levels that the other nodes' queues cause.
    #[must_use]
    pub fn remote_pressure(&self) -> Pressure {
        lock(&self.remote).clone()
    }

    /// The level for a message of `tenant` or of none, if the queue had `unsent_bytes` more.
    #[inline]
    pub(crate) fn level(&self, tenant: Option<&str>, unsent_bytes: u64) -> Level {
        let fill = self.fill(unsent_bytes);
        let own = match tenant {
            _ if !fill.is_near() => Level::Open,
            _ if !self.is_shared() => fill.plain_level(),
            Some(tenant) => fill.tenant_level(lock(&self.tenants).of(tenant)),
            None => fill.level_beside(&lock(&self.tenants)),
        };
        match self.has_remote.load(Relaxed) {
            true => own.max(lock(&self.remote).level(tenant)),
            false => own,
        }
    }

    /// Whether it has no room for a message on this topic that nobody can refuse or repeat, which is then counted.
    pub(crate) fn sheds(&self, topic: &str) -> bool {
        let is_tight = self.level(namespace::split_topic(topic).0, 0) > Level::Open;
        if is_tight {
            self.count_dropped(1);
        }
        is_tight
    }

    /// Notes that a tenant's message of `bytes` joins the queue.
    pub(crate) fn note_tenant(&self, tenant: &str, bytes: u64) {
        if self.is_shared() && self.fill(0).counts_tenants() {
            lock(&self.tenants).add(tenant, bytes);
        }
    }

    /// The spools of a lane that are not empty.
    #[must_use]
    pub fn spools(&self, lane: &Lane) -> Vec<Spool> {
        lock(&self.directory).spools(lane).to_vec()
    }

    /// Lets `read` see the lanes of a layout that are not empty, all as of one moment. The shards wait meanwhile.
    pub fn with_lanes<T>(
        &self,
        layout: Layout,
        read: impl FnOnce(&mut dyn Iterator<Item = (&Lane, &[Spool])>) -> T,
    ) -> T {
        read(&mut lock(&self.directory).lanes(layout))
    }

    /// Has the shards call `wake`, which must not block, when a spool has got more.
    pub fn on_growth(&self, wake: impl Fn() + Send + 'static) {
        *lock(&self.on_growth) = Some(Box::new(wake));
    }

    pub(crate) fn update_spool(&self, lane: &Lane, spool: Spool, has_grown: bool) {
        lock(&self.directory).update(lane, spool);
        if has_grown && let Some(wake) = &*lock(&self.on_growth) {
            wake();
        }
    }

    /// Whether publishers have to ask for the [level](Self::level).
    pub(super) fn is_near(&self) -> bool {
        self.refuses() && (self.fill(0).is_near() || self.has_remote.load(Relaxed))
    }

    /// One of the output's sessions has changed its size.
    pub(super) fn resize(&self, before: Size, after: Size) {
        self.count
            .fetch_add(after.count.wrapping_sub(before.count), Relaxed);
        let total = self
            .bytes
            .fetch_add(after.bytes.wrapping_sub(before.bytes), Relaxed);
        if after.bytes < before.bytes && self.is_shared() {
            let fill = Fill {
                used: total - (before.bytes - after.bytes),
                limit: self.bytes_max.load(Relaxed),
            };
            lock(&self.tenants).shrink(total, fill);
        }
    }

    pub(super) fn set_terms(&self, terms: Option<Terms>) {
        (self.is_shared).store(terms.as_ref().is_some_and(|terms| terms.is_shared), Relaxed);
        *lock(&self.terms) = terms.map(Arc::new);
    }

    pub(super) fn set_bounds(&self, bounds: Bounds) {
        self.queue_full.store(bounds.queue_full as u8, Relaxed);
        self.bytes_max.store(bounds.bytes, Relaxed);
        self.count_max.store(bounds.count, Relaxed);
        self.is_stored.store(bounds.is_stored, Relaxed);
        (self.is_limited_by_share).store(bounds.is_limited_by_share, Relaxed);
    }

    /// Returns whether the other nodes' levels have changed.
    pub(super) fn set_remote(&self, pressure: Pressure) -> bool {
        let mut remote = lock(&self.remote);
        self.has_remote
            .store(pressure != Pressure::default(), Relaxed);
        std::mem::replace(&mut *remote, pressure) != *remote
    }

    /// A limit of the count fills the queue like that part of its bytes.
    #[inline]
    fn fill(&self, unsent_bytes: u64) -> Fill {
        let (size, limit) = (self.size(), self.bytes_max.load(Relaxed));
        let by_count = self.count_max().map_or(0, |count_max| {
            let bytes = u128::from(size.count) * u128::from(limit) / u128::from(count_max);
            bytes.min(u128::from(limit)) as u64
        });
        Fill {
            used: by_count.max(size.bytes + unsent_bytes),
            limit,
        }
    }
}
