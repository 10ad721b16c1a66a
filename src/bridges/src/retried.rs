// SPDX-License-Identifier: Apache-2.0
//! The retry ids of the QoS 2 dead letters that the remote has accepted, as records in the local session.

/// Begins the record of a range of ids, which follows as `FIRST-LAST` in hexadecimal.
const PREFIX: &str = "$SYS/bridge/retried=";
/// The oldest ranges beyond these are forgotten. The letters of one commit make at most 32.
const RANGES_MAX: usize = 128;

/// The ranges that have last grown are last.
#[derive(Debug, Default)]
pub(super) struct Retried(Vec<(u64, u64)>);

impl Retried {
    /// Returns false if the subscription is no such record.
    pub(super) fn restore(&mut self, filter: &str) -> bool {
        let number = |text| u64::from_str_radix(text, 16).ok();
        let ends = filter
            .strip_prefix(PREFIX)
            .and_then(|it| it.split_once('-'));
        let range = ends.and_then(|(first, last)| number(first).zip(number(last)));
        self.0.extend(range);
        range.is_some()
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        let mut ranges = self.0.iter();
        ranges.any(|(first, last)| (*first..=*last).contains(&id))
    }

    /// Returns the record to add, and those to remove after that. The id must be new.
    pub(super) fn insert(&mut self, id: u64) -> (String, Vec<String>) {
        let touches = |(first, last): &mut (u64, u64)| *first == id + 1 || *last + 1 == id;
        let mut removed = Vec::from_iter(self.0.extract_if(.., touches));
        let joined = (removed.iter()).fold((id, id), |(first, last), range| {
            (first.min(range.0), last.max(range.1))
        });
        self.0.push(joined);
        removed.extend(self.0.drain(..self.0.len().saturating_sub(RANGES_MAX)));
        (
            record_of(joined),
            removed.into_iter().map(record_of).collect(),
        )
    }
}

fn record_of((first, last): (u64, u64)) -> String {
    format!("{PREFIX}{first:x}-{last:x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_join_and_the_record_keeps_its_format() {
        let mut retried = Retried::default();
        assert!(retried.restore("$SYS/bridge/retried=a-f") && !retried.restore("$SYS/bridge/v5"));
        assert_eq!(retried.insert(17), (format!("{PREFIX}11-11"), vec![]));
        assert_eq!(
            [9, 10, 16, 17].map(|id| retried.contains(id)),
            [false, true, false, true]
        );
        let (added, removed) = retried.insert(16);
        assert_eq!(added, format!("{PREFIX}a-11"));
        assert_eq!(removed, [format!("{PREFIX}a-f"), format!("{PREFIX}11-11")]);
    }

    #[test]
    fn only_the_oldest_range_is_forgotten() {
        let mut retried = Retried::default();
        let removed = (0..=RANGES_MAX as u64).flat_map(|at| retried.insert(1000 - 2 * at).1);
        assert_eq!(Vec::from_iter(removed), [record_of((1000, 1000))]);
    }
}
