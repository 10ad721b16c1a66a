// SPDX-License-Identifier: Apache-2.0
//! Spaces the entries with this node's rows. An entry costs every member a sync and several round trips, however few rows it
//! has.
//!
//! A change that a client may wait for is proposed at once, except in a storm of connections. There the time that fewer
//! entries save outweighs the wait.

use std::time::Duration;

use tokio::time::Instant;

use crate::entry::Delta;

/// The shortest pause before an entry that is not full. An entry that a client may wait for can go sooner.
const GAP: Duration = Duration::from_millis(20);
/// If `n` clients came with the previous entry, the next awaited entry follows after `n - 1` times this, up to [`GAP`].
const GAP_PER_CLIENT: Duration = Duration::from_millis(2);
/// The pause between entries that have only connects and disconnects, under sustained load. Each such entry adds this time
/// to a leaky bucket that drains in real time, and the pause grows once the bucket holds more than [`BURST`].
const SUSTAINED_GAP: Duration = Duration::from_millis(100);
const BURST: Duration = Duration::from_secs(1);
/// A connect waits this long for its client's SUBSCRIBE, which would otherwise wait for the connect's entry.
const LINGER: Duration = Duration::from_millis(5);

/// How soon a delta is needed in the tables, from the least urgent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// No client waits for the delta, and nothing is lost if the node dies first.
    #[default]
    Low,
    Normal,
    /// A SUBACK or a CONNACK may wait for the delta.
    Awaited,
}

impl Urgency {
    fn of(delta: &Delta) -> Self {
        match delta {
            Delta::Route { .. } | Delta::Will { will: Some(_), .. } => Self::Awaited,
            Delta::Connected { .. } | Delta::Disconnected { .. } => Self::Low,
            _ => Self::Normal,
        }
    }
}

#[derive(Debug)]
pub(super) struct Pace {
    /// The highest urgency among the deltas for the next entry.
    urgency: Urgency,
    /// How many pushes of the next entry are awaited, and how many are about connections and their wills.
    awaited: u32,
    of_connections: u32,
    /// About how many clients have connected and waited for the previous entry.
    last_arrivals: u32,
    /// When the next entry got its first delta.
    begun_at: Option<Instant>,
    /// When the last entry was proposed.
    last_at: Option<Instant>,
    /// When the leaky bucket of low-urgency entries will be empty.
    drained_at: Instant,
}

impl Pace {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            urgency: Urgency::default(),
            awaited: 0,
            of_connections: 0,
            last_arrivals: 0,
            begun_at: None,
            last_at: None,
            drained_at: now,
        }
    }

    /// Notes deltas that were pushed together and wait for the next entry.
    pub(super) fn add(&mut self, deltas: &[Delta], now: Instant) {
        self.begun_at.get_or_insert(now);
        let urgency = deltas.iter().map(Urgency::of).max().unwrap_or_default();
        self.urgency = self.urgency.max(urgency);
        self.awaited += u32::from(urgency == Urgency::Awaited);
        let is_route = |delta: &Delta| matches!(delta, Delta::Route { .. });
        self.of_connections += u32::from(!deltas.iter().all(is_route));
    }

    /// When the next entry is due; `None`: at once.
    pub(super) fn due_at(&self) -> Option<Instant> {
        let lingers = self.begun_at.filter(|_| self.urgency == Urgency::Low);
        self.spaced_at().max(lingers.map(|at| at + LINGER))
    }

    fn spaced_at(&self) -> Option<Instant> {
        let last_at = self.last_at?;
        match self.urgency {
            Urgency::Awaited if self.last_arrivals <= 1 => None,
            Urgency::Awaited => Some(last_at + GAP.min(GAP_PER_CLIENT * (self.last_arrivals - 1))),
            Urgency::Normal => Some(last_at + GAP),
            Urgency::Low => {
                let level = self.drained_at.saturating_duration_since(last_at);
                Some(last_at + GAP.max(level.saturating_sub(BURST)))
            }
        }
    }

    /// Notes that an entry was proposed at `now`.
    pub(super) fn handle_proposed(&mut self, now: Instant) {
        if std::mem::take(&mut self.urgency) == Urgency::Low {
            // clamped, because a full entry is proposed before it is due and must not delay later entries
            self.drained_at = self.drained_at.clamp(now, now + BURST) + SUSTAINED_GAP;
        }
        self.last_arrivals = self.awaited.min(self.of_connections);
        (self.awaited, self.of_connections) = (0, 0);
        (self.begun_at, self.last_at) = (None, Some(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route() -> Delta {
        Delta::Route {
            filter: "t".into(),
            want: None,
        }
    }

    fn disconnected() -> Delta {
        Delta::Disconnected {
            client_id: "c".into(),
            connection: 1,
        }
    }

    /// Proposes an entry of `pushes` such deltas as soon as it is due. Returns how long it has waited (ms).
    fn propose(pace: &mut Pace, now: &mut Instant, delta: &Delta, pushes: usize) -> u128 {
        for _ in 0..pushes {
            pace.add(std::slice::from_ref(delta), *now);
        }
        let due_at = pace.due_at().map_or(*now, |at| at.max(*now));
        pace.handle_proposed(due_at);
        (due_at - std::mem::replace(now, due_at)).as_millis()
    }

    #[test]
    fn routes_wait_only_where_several_clients_came_at_once() {
        let mut now = Instant::now();
        let mut pace = Pace::new(now);
        let entries = [
            (0, 500),
            (1, 500),
            (500, 1),
            (4, 4),
            (500, 500),
            (0, 1),
            (0, 1),
        ];
        let waits = entries.map(|(connections, routes)| {
            (0..connections).for_each(|_| pace.add(&[disconnected()], now));
            propose(&mut pace, &mut now, &route(), routes)
        });
        assert_eq!(waits, [0, 0, 0, 0, 6, 20, 0]);
    }

    #[test]
    fn a_route_takes_a_waiting_connect_along_at_once() {
        let mut now = Instant::now();
        let mut pace = Pace::new(now);
        pace.add(&[disconnected()], now);
        assert_eq!(pace.due_at(), Some(now + LINGER));
        assert_eq!(propose(&mut pace, &mut now, &route(), 1), 0);
    }

    #[test]
    fn a_stream_of_connections_takes_ten_entries_a_second_and_holds_up_nothing_else() {
        let mut now = Instant::now();
        let mut pace = Pace::new(now);
        let mut waits = [0; 20];
        waits.fill_with(|| propose(&mut pace, &mut now, &disconnected(), 1));
        assert_eq!((waits[0], waits[10], waits[19]), (5, 20, 100));
        let will = Delta::Will {
            client_id: "c".into(),
            will: None,
        };
        assert_eq!(propose(&mut pace, &mut now, &will, 1), 20);
        assert_eq!(propose(&mut pace, &mut now, &route(), 1), 0);
        now += BURST;
        assert_eq!(
            [1, 1].map(|pushes| propose(&mut pace, &mut now, &disconnected(), pushes)),
            [5, 20]
        );
    }
}
