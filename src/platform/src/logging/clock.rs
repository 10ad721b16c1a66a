// SPDX-License-Identifier: Apache-2.0
//! Wall time as UTC text.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The last moment of the year 9999, where RFC 3339 ends.
const MILLIS_MAX: u64 = 253_402_300_799_999;

/// A moment, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Timestamp(u64);

/// The wall clock; a clock before 1970 reads as 1970.
pub(super) fn now() -> Timestamp {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Timestamp(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

impl Timestamp {
    #[cfg(test)]
    pub(super) fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    pub(super) fn next_millisecond(self) -> Self {
        Self(self.0 + 1)
    }

    pub(super) fn before(self, age: Duration) -> Self {
        Self(
            self.0
                .saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
        )
    }

    /// `2026-11-22T10-00-00.000`, for file names; sorts like the moments do.
    pub(super) fn for_file_name(self) -> String {
        self.to_string().trim_end_matches('Z').replace(':', "-")
    }
}

/// RFC 3339 with milliseconds.
impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = UNIX_EPOCH + Duration::from_millis(self.0.min(MILLIS_MAX));
        humantime::format_rfc3339_millis(time).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_gregorian_dates() {
        for (millis, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399_999, "2000-02-28T23:59:59.999Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (951_868_800_000, "2000-03-01T00:00:00.000Z"),
            (1_735_689_599_000, "2024-12-31T23:59:59.000Z"),
            (1_795_341_600_000, "2026-11-22T10:00:00.000Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
            (13_574_563_200_000, "2400-02-29T00:00:00.000Z"),
        ] {
            assert_eq!(Timestamp(millis).to_string(), text);
        }
    }

    #[test]
    fn file_names_have_no_colons() {
        assert_eq!(
            Timestamp(1_795_341_600_001).for_file_name(),
            "2026-11-22T10-00-00.001"
        );
    }
}
