// SPDX-License-Identifier: Apache-2.0
//! The withdrawals that a node knows, and the stamps that tell the messages before a withdrawal from those after it.
//!
//! The shard that owns a withdrawal's entry keeps this table up to date, and all shards read it.

use std::collections::BTreeMap;
use std::sync::RwLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use corqtt_codec::namespace;
use corqtt_port::auth::withdrawal::{NameKind, Publisher, Withdrawal};
use corqtt_port::locks::{read_lock, write_lock};
use corqtt_port::tenants::Record;

use super::{Entry, SourceHash};

#[derive(Debug, Default)]
pub struct Withdrawals {
    by_name: RwLock<BTreeMap<Box<str>, Vec<Withdrawal>>>,
    last_stamp: AtomicU64,
    /// 0 until the first withdrawal, so that a due message takes no lock.
    version: AtomicU64,
}

impl Withdrawals {
    /// Follows the list of bans, and ignores its other entries.
    pub(crate) fn set(&self, entry: &str, is_listed: bool) {
        let Some(withdrawal) = Withdrawal::of_entry(entry) else {
            return;
        };
        let (mut by_name, name) = (write_lock(&self.by_name), withdrawal.publisher.name());
        let of_name = by_name.entry(name.into()).or_default();
        of_name.retain(|other| *other != withdrawal);
        if is_listed {
            self.last_stamp.fetch_max(withdrawal.stamp, SeqCst);
            self.version.fetch_add(1, SeqCst);
            of_name.push(withdrawal);
        } else if of_name.is_empty() {
            by_name.remove(name);
        }
    }

    /// The calendar time in µs, or more: above all earlier stamps of this node, and above all withdrawals.
    pub(crate) fn next_stamp(&self, now_ms: u64) -> u64 {
        self.last_stamp.fetch_max(now_ms * 1000, SeqCst);
        self.last_stamp.fetch_add(1, SeqCst) + 1
    }

    /// A queue has been restored or has moved here, and may have withdrawn messages.
    pub(crate) fn note_arrival(&self) {
        if self.version() > 0 {
            self.version.fetch_add(1, SeqCst);
        }
    }

    /// Rises whenever more of the node's messages may be withdrawn.
    pub fn version(&self) -> u64 {
        self.version.load(SeqCst)
    }

    pub fn covers(&self, entry: &Entry<'_>) -> bool {
        if self.version() == 0 {
            return false;
        }
        let (own, client_id) = namespace::split_id(entry.client_id);
        let (by_name, tenant) = (read_lock(&self.by_name), own.map(namespace::tenant));
        let is_withdrawn = |kind, name| {
            let mut of_name = by_name.get(Publisher::shorten(name)).into_iter().flatten();
            of_name.any(|Withdrawal { publisher, stamp }| {
                let sources = publisher.source.as_deref().zip(entry.source);
                publisher.kind == kind
                    && sources.is_none_or(|(name, hash)| SourceHash::of(name) == hash)
                    && publisher.tenancy.includes(tenant)
                    && entry.id.stamp <= *stamp
            })
        };
        is_withdrawn(NameKind::ClientId, client_id)
            || is_withdrawn(NameKind::Username, entry.username)
            || entry.is_user_proved && is_withdrawn(NameKind::ProvedUsername, entry.username)
    }

    /// The withdrawals that `new` replaces, and the oldest one if the table has `count_max` without those.
    pub fn displaced_by(&self, new: &Withdrawal, count_max: usize) -> Vec<Withdrawal> {
        let by_name = read_lock(&self.by_name);
        let older = || {
            let all = by_name.values().flatten();
            all.filter(|other| other.stamp < new.stamp)
        };
        let replaced = older().filter(|other| other.publisher == new.publisher);
        let mut displaced = Vec::from_iter(replaced.cloned());
        if older().count() - displaced.len() >= count_max {
            displaced.extend(older().min_by_key(|other| other.stamp).cloned());
        }
        displaced
    }
}

#[cfg(test)]
mod tests {
    use corqtt_port::auth::withdrawal::Tenancy;

    use super::*;

    fn withdrawal(name: &str, stamp: u64) -> Withdrawal {
        Withdrawal {
            publisher: Publisher::new(NameKind::Username, name, Tenancy::Outside),
            stamp,
        }
    }

    #[test]
    fn a_later_message_is_stamped_above_a_withdrawal_from_a_faster_clock() {
        let table = Withdrawals::default();
        table.set(&withdrawal("ann", 9_000_000).entry(), true);
        assert!(table.next_stamp(5000) > 9_000_000);
    }

    #[test]
    fn a_withdrawal_displaces_its_publishers_last_or_the_oldest_of_a_full_table() {
        let table = Withdrawals::default();
        let [bob, ann] = [withdrawal("bob", 1), withdrawal("ann", 2)];
        table.set(&bob.entry(), true);
        table.set(&ann.entry(), true);
        assert_eq!(table.displaced_by(&withdrawal("ann", 3), 2), [ann]);
        assert_eq!(table.displaced_by(&withdrawal("eve", 3), 3), []);
        assert_eq!(table.displaced_by(&withdrawal("eve", 3), 2), [bob]);
    }
}
