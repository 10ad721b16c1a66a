// SPDX-License-Identifier: Apache-2.0
//! Wills on their way into the store and the cluster state, and out of the store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corqtt_port::ConnectionKey;

use crate::slot::ConnectionSlot;

/// The places that have yet to confirm a will.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Places {
    pub(crate) store: bool,
    pub(crate) cluster: bool,
}

impl Places {
    pub(crate) const ALL: Self = Self {
        store: true,
        cluster: true,
    };
    pub(crate) const STORE: Self = Self {
        store: true,
        cluster: false,
    };
    pub(crate) const CLUSTER: Self = Self {
        store: false,
        cluster: true,
    };

    pub(crate) const fn is_empty(self) -> bool {
        !self.store && !self.cluster
    }
}

/// A CONNECT whose will is not safe yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WillWait {
    connection: ConnectionKey,
    /// CONNACK waits for nothing else.
    pub(crate) is_last: bool,
    places: Places,
}

#[derive(Debug, Default)]
pub(crate) struct StoredWills {
    waits: BTreeMap<ConnectionSlot, WillWait>,
    /// The clients whose stored will has left its session, and is not published or refused yet.
    undecided: BTreeSet<Arc<str>>,
}

impl StoredWills {
    pub(crate) fn begin_wait(&mut self, connection: ConnectionKey, places: Places) {
        let wait = WillWait {
            connection,
            is_last: false,
            places,
        };
        self.waits.insert(ConnectionSlot::of(connection), wait);
    }

    /// All other waits of a CONNECT are over. Returns whether its CONNACK has to wait for its will.
    pub(crate) fn hold_connack(&mut self, slot: ConnectionSlot) -> bool {
        let wait = self.waits.get_mut(&slot);
        wait.map(|wait| wait.is_last = true).is_some()
    }

    pub(crate) fn is_holding_connack(&self, slot: ConnectionSlot) -> bool {
        self.waits.get(&slot).is_some_and(|wait| wait.is_last)
    }

    /// Notes that `places` have the connection's will. Returns the wait if it is over.
    pub(crate) fn confirm(
        &mut self,
        connection: ConnectionKey,
        places: Places,
    ) -> Option<WillWait> {
        let slot = ConnectionSlot::of(connection);
        let wait = self.waits.get_mut(&slot);
        let left = &mut wait.filter(|wait| wait.connection == connection)?.places;
        left.store &= !places.store;
        left.cluster &= !places.cluster;
        left.is_empty().then(|| self.end_wait(slot))?
    }

    pub(crate) fn end_wait(&mut self, slot: ConnectionSlot) -> Option<WillWait> {
        self.waits.remove(&slot)
    }

    /// The connections that wait for one of `places`.
    pub(crate) fn waiting_for(&self, places: Places) -> Vec<ConnectionKey> {
        let is_waiting = |wait: &&WillWait| {
            wait.places.store && places.store || wait.places.cluster && places.cluster
        };
        let waits = self.waits.values().filter(is_waiting);
        waits.map(|wait| wait.connection).collect()
    }

    pub(crate) fn add_undecided(&mut self, client_id: Arc<str>) {
        self.undecided.insert(client_id);
    }

    pub(crate) fn is_undecided(&self, client_id: &str) -> bool {
        self.undecided.contains(client_id)
    }

    /// Returns whether the client's stored will was an undecided one.
    pub(crate) fn remove_undecided(&mut self, client_id: &str) -> bool {
        self.undecided.remove(client_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_when_both_places_have_confirmed_its_own_connection() {
        let (mut wills, slot) = (StoredWills::default(), ConnectionSlot::new(3));
        wills.begin_wait(slot.key(2), Places::ALL);
        assert_eq!(wills.confirm(slot.key(1), Places::ALL), None);
        assert_eq!(wills.confirm(slot.key(2), Places::STORE), None);
        assert_eq!(wills.waiting_for(Places::STORE), []);
        assert_eq!(wills.waiting_for(Places::CLUSTER), [slot.key(2)]);
        assert!(wills.hold_connack(slot));
        let ended = wills.confirm(slot.key(2), Places::CLUSTER);
        assert!(ended.is_some_and(|wait| wait.is_last));
        assert!(!wills.hold_connack(slot));
    }
}
