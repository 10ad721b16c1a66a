// SPDX-License-Identifier: Apache-2.0
//! The settings of shared groups.

use std::collections::BTreeMap;
use std::time::Duration;

use corqtt_codec::{SHARE_PREFIX, TopicFilter};
use corqtt_session::QueueFull;
use corqtt_topics::Strategy;

/// The block `mqtt.shared`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    /// How a group that is not in `strategies` chooses a member.
    pub strategy: Strategy,
    /// By group name.
    pub strategies: BTreeMap<String, Strategy>,
    /// By group name: how many messages each member may hold, in place of a window that adapts.
    pub windows: Vec<(String, u16)>,
    /// The attempts after which a job is a dead letter; 0: no limit.
    pub attempts_max: u16,
    /// The same by group name, where it differs.
    pub attempts_maxima: BTreeMap<String, u16>,
    /// A member that has held a job for this long is disconnected; 0: never.
    pub ack_timeout: Duration,
    /// The same by group name, where it differs.
    pub ack_timeouts: BTreeMap<String, Duration>,
    pub declared: Vec<DeclaredGroup>,
}

const ACK_TIMEOUT: Duration = Duration::from_secs(30 * 60);

impl Default for GroupSettings {
    fn default() -> Self {
        Self {
            strategy: Strategy::default(),
            strategies: BTreeMap::new(),
            windows: Vec::new(),
            attempts_max: 20,
            attempts_maxima: BTreeMap::new(),
            ack_timeout: ACK_TIMEOUT,
            ack_timeouts: BTreeMap::new(),
            declared: Vec::new(),
        }
    }
}

/// A group that stores its messages whatever its members are, and also without any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredGroup {
    /// `$share/GROUP/FILTER`, as its members write it.
    pub filter: String,
    pub tenant: Option<String>,
    /// `None`: as for any output.
    pub queue_full: Option<QueueFull>,
}

impl DeclaredGroup {
    /// `name` and `filter` must make a valid shared subscription.
    #[must_use]
    pub fn new(name: &str, filter: &str, tenant: Option<String>) -> Self {
        Self {
            filter: format!("{SHARE_PREFIX}{name}/{filter}"),
            tenant,
            queue_full: None,
        }
    }
}

impl GroupSettings {
    /// The lowest limit of attempts, apart from 0: two among other jobs, and one alone.
    pub const ATTEMPTS_MIN: u16 = 3;

    /// The window that is set for the group with this full filter.
    #[inline]
    #[must_use]
    pub fn window(&self, filter: &str) -> Option<u16> {
        if self.windows.is_empty() {
            return None;
        }
        let name = TopicFilter::trusted(filter).group()?;
        let mut windows = self.windows.iter();
        windows.find_map(|(known, messages)| (known == name).then_some(*messages))
    }

    #[must_use]
    pub fn strategy_of(&self, filter: &str) -> Strategy {
        by_name(&self.strategies, filter).unwrap_or(self.strategy)
    }

    #[must_use]
    pub fn attempts_max_of(&self, filter: &str) -> u16 {
        by_name(&self.attempts_maxima, filter).unwrap_or(self.attempts_max)
    }

    #[must_use]
    pub fn ack_timeout_of(&self, filter: &str) -> Duration {
        by_name(&self.ack_timeouts, filter).unwrap_or(self.ack_timeout)
    }

    /// After how long a job that no connected member may get is set aside; `None`: never.
    pub(crate) fn decline_timeout_ms(&self, filter: &str) -> Option<u64> {
        let timeout_ms = self.ack_timeout_of(filter).as_millis() as u64;
        (timeout_ms > 0 && self.attempts_max_of(filter) > 0).then_some(timeout_ms)
    }

    /// After how many seconds with one job a member is pointed out to operators, and after how many that is a problem. Both
    /// follow `ack-timeout`, which tells how long the group's jobs may take.
    #[must_use]
    pub fn long_hold_secs(&self, filter: &str) -> (u64, u64) {
        let timeout = Some(self.ack_timeout_of(filter)).filter(|timeout| !timeout.is_zero());
        let secs = timeout.unwrap_or(ACK_TIMEOUT).as_secs();
        (secs.div_ceil(60), secs.div_ceil(6))
    }
}

/// The entry for the group with this full filter.
fn by_name<T: Copy>(entries: &BTreeMap<String, T>, filter: &str) -> Option<T> {
    entries.get(TopicFilter::trusted(filter).group()?).copied()
}
