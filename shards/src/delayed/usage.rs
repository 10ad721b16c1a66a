// SPDX-License-Identifier: Apache-2.0
//! What the delayed messages of all shards take, and their limit. Tenants share it as they share an output.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use compact_str::CompactString;
use corqtt_port::locks::lock;

use crate::outputs::{Fill, Level};

/// A number of messages, and their size with what each takes in its queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
}

#[derive(Debug, Default)]
pub struct DelayedUsage {
    count: AtomicU64,
    bytes: AtomicU64,
    bytes_max: AtomicU64,
    published: AtomicU64,
    /// The part of `bytes` that tenants have, in all and by namespace.
    tenants_bytes: AtomicU64,
    by_tenant: Mutex<BTreeMap<CompactString, u64>>,
}

impl DelayedUsage {
    pub fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// 0: no limit.
    pub fn bytes_max(&self) -> u64 {
        self.bytes_max.load(Relaxed)
    }

    /// Since the node's start.
    pub fn published(&self) -> u64 {
        self.published.load(Relaxed)
    }

    /// Those of the tenants that have messages.
    pub fn namespaces(&self) -> Vec<CompactString> {
        lock(&self.by_tenant).keys().cloned().collect()
    }

    /// `namespace` is empty outside the tenants.
    pub(crate) fn has_room(&self, namespace: &str, bytes: u64) -> bool {
        let (used, limit) = (self.bytes() + bytes, self.bytes_max());
        let (fill, of_tenants) = (Fill { used, limit }, self.tenants_bytes.load(Relaxed));
        let level = match (namespace, used.saturating_sub(of_tenants)) {
            _ if limit == 0 => Level::Open,
            ("", own) if own >= of_tenants => fill.plain_level(),
            ("", own) => fill.tenant_level(own),
            _ => fill.tenant_level(lock(&self.by_tenant).get(namespace).unwrap_or(&0) + bytes),
        };
        level != Level::Full
    }

    pub(crate) fn set_bytes_max(&self, bytes: u64) {
        self.bytes_max.store(bytes, Relaxed);
    }

    /// Follows a change of one queue.
    pub(crate) fn resize(&self, namespace: &str, before: Size, after: Size) {
        if before == after {
            return;
        }
        let growth = after.bytes.wrapping_sub(before.bytes);
        (self.count).fetch_add(after.count.wrapping_sub(before.count), Relaxed);
        self.bytes.fetch_add(growth, Relaxed);
        if !namespace.is_empty() {
            self.tenants_bytes.fetch_add(growth, Relaxed);
            let mut by_tenant = lock(&self.by_tenant);
            let own = by_tenant.entry(namespace.into()).or_default();
            *own = own.wrapping_add(growth);
            if *own == 0 {
                by_tenant.remove(namespace);
            }
        }
    }

    pub(crate) fn count_published(&self) {
        self.published.fetch_add(1, Relaxed);
    }
}
