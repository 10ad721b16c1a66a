// SPDX-License-Identifier: Apache-2.0
//! How near an output is to its limit, for everybody or for one of the tenants that share it.

use std::collections::BTreeMap;

/// A tenant is tight, and then full, when it has so many times the room that is still free.
const TIGHT_TIMES: u64 = 9;
const FULL_TIMES: u64 = 19;
/// The last part of a shared output is closed to the QoS 0 messages of all tenants.
const LAST_PART: u64 = 40;
/// A tenant is judged as if at least this part were free, until the queue exceeds its limit by that part.
const LITTLE_PART: u64 = 400;
const BEYOND_PART: u64 = 4;
/// The tenants' bytes are counted only while the queue has more than this part of its limit.
const COUNTED_PART: u64 = 64;

/// What an output still takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    #[default]
    Open,
    /// Only what its publisher is told about.
    Tight,
    /// Only what is under way, and wills.
    Full,
}

/// The levels of an output, as one node tells them to the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pressure {
    /// For messages outside the tenants, and for all if tenants do not share the output.
    pub plain: Level,
    /// For the tenants that are not in `by_tenant`.
    pub tenants: Level,
    /// By namespace.
    pub by_tenant: BTreeMap<String, Level>,
}

impl Pressure {
    pub(super) fn level(&self, tenant: Option<&str>) -> Level {
        tenant.map_or(self.plain, |tenant| {
            self.by_tenant.get(tenant).copied().unwrap_or(self.tenants)
        })
    }

    /// For everybody, or for the tenant that has filled the output most.
    #[must_use]
    pub fn highest(&self) -> Level {
        self.by_tenant
            .values()
            .copied()
            .fold(self.plain, Level::max)
    }

    /// Raises each level to that of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (tenant, level) in &other.by_tenant {
            let own = self.by_tenant.entry(tenant.clone()).or_default();
            *own = (*own).max(*level);
        }
        self.plain = self.plain.max(other.plain);
        self.tenants = self.tenants.max(other.tenants);
        (self.by_tenant).retain(|_, level| *level > self.tenants);
    }
}

/// The bytes of a queue, and its limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fill {
    pub(crate) used: u64,
    pub(crate) limit: u64,
}

impl Fill {
    const fn free(self) -> u64 {
        self.limit.saturating_sub(self.used)
    }

    /// Below this, every level is open.
    pub(super) const fn is_near(self) -> bool {
        self.free() <= self.limit / 8
    }

    pub(super) const fn counts_tenants(self) -> bool {
        self.used > self.limit / COUNTED_PART
    }

    pub(crate) const fn plain_level(self) -> Level {
        match self.free() {
            0 => Level::Full,
            free if free <= self.limit / 10 => Level::Tight,
            _ => Level::Open,
        }
    }

    /// For a tenant that has `own` of the bytes. A refusal can come late, so those who have little may go beyond the limit.
    pub(crate) fn tenant_level(self, own: u64) -> Level {
        let free = self.free();
        if own / FULL_TIMES >= free.max(self.limit / LITTLE_PART)
            || self.used >= self.limit + self.limit / BEYOND_PART
        {
            Level::Full
        } else if own / TIGHT_TIMES >= free || free <= self.limit / LAST_PART {
            Level::Tight
        } else {
            Level::Open
        }
    }

    /// For the clients without a tenant. Where tenants have more of the bytes, those clients count as one more tenant.
    pub(super) fn level_beside(self, tenants: &TenantBytes) -> Level {
        let own = (self.used).saturating_sub(tenants.total());
        match tenants.total() > own {
            true => self.tenant_level(own),
            false => self.plain_level(),
        }
    }
}

/// Estimates whose bytes a queue has. Which messages have left it is not known, so all tenants lose the same part.
#[derive(Debug, Default)]
pub(super) struct TenantBytes {
    /// By namespace. A weight divided by `unit` is a number of bytes.
    weights: BTreeMap<String, f64>,
    /// The sum of the weights.
    total: f64,
    unit: f64,
}

impl TenantBytes {
    pub(super) fn add(&mut self, tenant: &str, bytes: u64) {
        if self.weights.is_empty() {
            (self.unit, self.total) = (1.0, 0.0);
        }
        let weight = bytes as f64 * self.unit;
        self.total += weight;
        match self.weights.get_mut(tenant) {
            Some(known) => *known += weight,
            None => drop(self.weights.insert(tenant.to_owned(), weight)),
        }
    }

    /// The queue has shrunk from `before` bytes.
    pub(super) fn shrink(&mut self, before: u64, after: Fill) {
        if !after.counts_tenants() {
            self.total = 0.0;
            return self.weights.clear();
        }
        self.unit *= before as f64 / after.used as f64;
        // keeps the weights within a float, and forgets the tenants that have nothing left
        if self.unit > 1e12 {
            let unit = std::mem::replace(&mut self.unit, 1.0);
            self.total /= unit;
            self.weights.retain(|_, weight| {
                *weight /= unit;
                *weight >= 1.0
            });
        }
    }

    pub(super) fn of(&self, tenant: &str) -> u64 {
        (self.weights.get(tenant)).map_or(0, |weight| (weight / self.unit) as u64)
    }

    fn total(&self) -> u64 {
        (self.total / self.unit) as u64
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&str, u64)> {
        (self.weights.iter()).map(|(tenant, weight)| (tenant.as_str(), (weight / self.unit) as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(tenant: &str, bytes: u64) -> TenantBytes {
        let mut tenants = TenantBytes::default();
        tenants.add(tenant, bytes);
        tenants
    }

    #[test]
    fn the_tenant_that_fills_an_output_leaves_room_for_the_next() {
        let (mut fill, mut tenants) = (
            Fill {
                used: 0,
                limit: 100_000,
            },
            TenantBytes::default(),
        );
        for (tenant, stops_at) in [("a/1", 95_000), ("b/1", 99_750)] {
            while fill.tenant_level(tenants.of(tenant)) != Level::Full {
                tenants.add(tenant, 10);
                fill.used += 10;
            }
            assert_eq!(fill.used, stops_at);
        }
        assert_eq!(fill.tenant_level(0), Level::Tight);
        for (used, level) in [(110_000, Level::Tight), (125_000, Level::Full)] {
            let late = Fill { used, ..fill };
            assert_eq!(
                (late.tenant_level(0), late.level_beside(&of("a/1", used))),
                (level, level)
            );
        }
        let before = std::mem::replace(&mut fill.used, 49_875);
        tenants.shrink(before, fill);
        assert_eq!(
            (tenants.of("a/1"), fill.tenant_level(47_500)),
            (47_500, Level::Open)
        );
    }
}
