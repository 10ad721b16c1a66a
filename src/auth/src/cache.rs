// SPDX-License-Identifier: Apache-2.0
//! What a remote source has answered lately. An entry takes about 110 bytes, and a salted hash its length on top.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corqtt_settings::side_file::Block;
use corqtt_topics::acl::Rules;
use lru::LruCache;

use super::fingerprint::Fingerprint;
use super::source::Account;

/// Far below the 49 days after which a [`Stamp`] wraps.
const TTL_MAX_SECS: u64 = 7 * 86_400;

/// The `cache` block of a source's file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) ttl: Duration,
    /// For an unknown or forbidden user, and for a key without rules. At most `ttl`.
    pub(super) negative_ttl: Duration,
    /// Keys; 0 turns the cache off.
    pub(super) size: usize,
    /// Whether logins that an HTTP service has accepted are cached.
    pub(super) logins: bool,
}

impl Settings {
    pub(super) fn read(block: &mut Block<'_>) -> Self {
        let mut duration = |key, default_secs| {
            let duration = block.take(key).duration(TTL_MAX_SECS);
            duration.unwrap_or_else(|| Duration::from_secs(default_secs))
        };
        let ttl = duration("ttl", 60);
        Self {
            ttl,
            negative_ttl: duration("negative-ttl", 5).min(ttl),
            size: block
                .take("size")
                .number(0..=1_000_000_000)
                .unwrap_or(100_000),
            logins: block.take("logins").bool().unwrap_or(false),
        }
    }
}

/// A value, and the time since the source was asked for it.
#[derive(Clone)]
pub(super) struct Aged<T> {
    pub(super) value: T,
    pub(super) age: Duration,
}

/// Milliseconds since the cache was made, wrapping. [`Cache::sweep`] removes a value long before its stamp repeats.
type Stamp = u32;

/// All that is known of one key. Account and rules share an entry because an entry's overhead exceeds their size.
#[derive(Default)]
pub(super) struct Entry {
    account: Option<Account>,
    rules: Option<Arc<Rules>>,
    account_at: Stamp,
    rules_at: Stamp,
}

const _: () = assert!(size_of::<Entry>() <= 40);

/// A kind of value that the cache holds.
pub(super) trait Cached: Clone {
    fn place(entry: &mut Entry) -> (&mut Option<Self>, &mut Stamp);
    /// Whether `negative-ttl` applies.
    fn is_negative(&self) -> bool;
}

impl Cached for Account {
    fn place(entry: &mut Entry) -> (&mut Option<Self>, &mut Stamp) {
        (&mut entry.account, &mut entry.account_at)
    }

    fn is_negative(&self) -> bool {
        !self.is_allowed()
    }
}

impl Cached for Arc<Rules> {
    fn place(entry: &mut Entry) -> (&mut Option<Self>, &mut Stamp) {
        (&mut entry.rules, &mut entry.rules_at)
    }

    fn is_negative(&self) -> bool {
        self.rules().is_empty()
    }
}

/// A cache that evicts the least recently used key.
pub(super) struct Cache {
    entries: Option<LruCache<Fingerprint, Entry>>,
    negative_ttl: Duration,
    began: Instant,
}

impl Cache {
    pub(super) fn new(settings: Settings, now: Instant) -> Self {
        let size = NonZeroUsize::new(settings.size).filter(|_| !settings.ttl.is_zero());
        Self {
            entries: size.map(LruCache::sparse),
            negative_ttl: settings.negative_ttl,
            began: now,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.as_ref().map_or(0, LruCache::len)
    }

    /// The value of `key`, if it is younger than `age_max`.
    pub(super) fn get<T: Cached>(
        &mut self,
        key: Fingerprint,
        age_max: Duration,
        now: Instant,
    ) -> Option<Aged<T>> {
        let now = self.stamp(now);
        let (value, at) = T::place(self.entries.as_mut()?.get_mut(&key)?);
        let (value, age) = (value.as_ref()?, age(*at, now));
        let is_fresh = age < age_max && (age < self.negative_ttl || !value.is_negative());
        is_fresh.then(|| Aged {
            value: value.clone(),
            age,
        })
    }

    /// Keeps what the source answered to a lookup that began at `asked`.
    pub(super) fn put<T: Cached>(&mut self, key: Fingerprint, value: T, asked: Instant) {
        let stamp = self.stamp(asked);
        let Some(entries) = &mut self.entries else {
            return;
        };
        let is_first_to_go = value.is_negative() && !entries.contains(&key);
        let (place, at) = T::place(entries.get_or_insert_mut(key, Entry::default));
        (*place, *at) = (Some(value), stamp);
        // a flood of invented names must not evict the real users
        if is_first_to_go {
            entries.demote(&key);
        }
    }

    pub(super) fn remove(&mut self, key: Fingerprint) {
        if let Some(entries) = &mut self.entries {
            entries.pop(&key);
        }
    }

    /// Frees the values that have reached `age_max`.
    pub(super) fn sweep(&mut self, age_max: Duration, now: Instant) {
        let now = self.stamp(now);
        let Some(entries) = &mut self.entries else {
            return;
        };
        entries.retain(|_, entry| {
            entry
                .account
                .take_if(|_| age(entry.account_at, now) >= age_max);
            entry.rules.take_if(|_| age(entry.rules_at, now) >= age_max);
            entry.account.is_some() || entry.rules.is_some()
        });
    }

    fn stamp(&self, time: Instant) -> Stamp {
        time.saturating_duration_since(self.began).as_millis() as Stamp
    }
}

fn age(at: Stamp, now: Stamp) -> Duration {
    Duration::from_millis(now.wrapping_sub(at).into())
}

#[cfg(test)]
mod tests {
    use super::super::password::Stored;
    use super::*;

    const TTL: Duration = Duration::from_secs(60);
    const KNOWN: Account = Account::Allowed(Stored::Unusable);

    fn cache(size: usize, now: Instant) -> Cache {
        let settings = Settings {
            ttl: TTL,
            negative_ttl: Duration::from_secs(5),
            size,
            logins: false,
        };
        Cache::new(settings, now)
    }

    fn key(number: u8) -> Fingerprint {
        Fingerprint::of(&[&[number]])
    }

    #[test]
    fn an_unknown_user_expires_before_a_known_one_also_when_stamps_wrap() {
        let began = Instant::now();
        let mut cache = cache(10, began);
        let asked = began + Duration::from_millis(u64::from(u32::MAX) - 1000);
        cache.put(key(1), KNOWN, asked);
        cache.put(key(2), Account::Unknown, asked);
        let mut found = |secs| {
            let now = asked + Duration::from_secs(secs);
            [1, 2].map(|number| cache.get::<Account>(key(number), TTL, now).is_some())
        };
        assert_eq!(found(4), [true, true]);
        assert_eq!(found(5), [true, false]);
        assert_eq!(found(60), [false, false]);
        cache.sweep(TTL, asked + TTL);
        assert_eq!(cache.len(), 0);
    }

    #[test]
    fn unknown_names_do_not_evict_a_user() {
        let now = Instant::now();
        let mut cache = cache(3, now);
        cache.put(key(0), KNOWN, now);
        (1..100).for_each(|number| cache.put(key(number), Account::Unknown, now));
        assert_eq!(cache.len(), 3);
        assert!(cache.get::<Account>(key(0), TTL, now).is_some());
    }
}
