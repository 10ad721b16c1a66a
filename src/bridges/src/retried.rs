// SPDX-License-Identifier: Apache-2.0
//! The retry ids of the QoS 2 dead letters that the remote has accepted, as records in the local session.

/// Begins the record of a [`Range`], which follows as `SERIAL:FIRST-LAST` in hexadecimal.
const PREFIX: &str = "$SYS/bridge/retried=";
/// The oldest ranges beyond these are forgotten. The letters of one commit make at most 32.
const RANGES_MAX: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Range {
    /// Higher in a range that has grown later. Ids tell no age, since each run begins with a random one.
    serial: u64,
    first: u64,
    last: u64,
}

impl Range {
    fn parse(record: &str) -> Option<Self> {
        let number = |text: &str| u64::from_str_radix(text, 16).ok();
        let (serial, ends) = record.strip_prefix(PREFIX)?.split_once(':')?;
        let (first, last) = ends.split_once('-')?;
        Some(Self {
            serial: number(serial)?,
            first: number(first)?,
            last: number(last)?,
        })
    }

    fn record(self) -> String {
        format!("{PREFIX}{:x}:{:x}-{:x}", self.serial, self.first, self.last)
    }
}

/// Sorted by serial.
#[derive(Debug, Default)]
pub(super) struct Retried(Vec<Range>);

impl Retried {
    /// Returns false if the subscription is no such record.
    pub(super) fn restore(&mut self, filter: &str) -> bool {
        let range = Range::parse(filter);
        self.0.extend(range);
        self.0.sort_unstable();
        range.is_some()
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        let mut ranges = self.0.iter();
        ranges.any(|range| (range.first..=range.last).contains(&id))
    }

    /// Returns the record to add, and those to remove after that. The id must be new.
    pub(super) fn insert(&mut self, id: u64) -> (String, Vec<String>) {
        let mut joined = Range {
            serial: self.0.last().map_or(0, |latest| latest.serial + 1),
            first: id,
            last: id,
        };
        let touches = |range: &mut Range| range.first == id + 1 || range.last + 1 == id;
        let mut removed = Vec::from_iter(self.0.extract_if(.., touches));
        for range in &removed {
            joined.first = joined.first.min(range.first);
            joined.last = joined.last.max(range.last);
        }
        self.0.push(joined);
        removed.extend(self.0.drain(..self.0.len().saturating_sub(RANGES_MAX)));
        let removed = removed.into_iter().map(Range::record);
        (joined.record(), removed.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_stays_as_it_is() {
        let (stored, mut retried) = (
            "$SYS/bridge/retried=f:7a00000000000001-7a0000000000000a",
            Retried::default(),
        );
        assert!(retried.restore(stored) && !retried.restore("$SYS/bridge/v5"));
        let known = [0, 1, 10, 11].map(|at: u64| retried.contains(0x7a00_0000_0000_0000 + at));
        assert_eq!(known, [false, true, true, false]);
        let (added, removed) = retried.insert(0x7a00_0000_0000_000b);
        assert_eq!(
            added,
            "$SYS/bridge/retried=10:7a00000000000001-7a0000000000000b"
        );
        assert_eq!(removed, [stored]);
    }

    #[test]
    fn an_id_joins_both_its_neighbours() {
        let mut retried = Retried::default();
        let neighbours = [1, 3].map(|id| retried.insert(id).0);
        let (added, removed) = retried.insert(2);
        assert_eq!(added, format!("{PREFIX}2:1-3"));
        assert_eq!(removed, neighbours);
    }

    #[test]
    fn only_the_oldest_range_is_forgotten_also_after_a_restart() {
        let (mut earlier, mut retried) = (Retried::default(), Retried::default());
        let records =
            Vec::from_iter((0..RANGES_MAX as u64).map(|at| earlier.insert(1000 - 2 * at).0));
        assert!(records.iter().rev().all(|record| retried.restore(record)));
        assert_eq!(retried.insert(2000).1, [format!("{PREFIX}0:3e8-3e8")]);
    }
}
