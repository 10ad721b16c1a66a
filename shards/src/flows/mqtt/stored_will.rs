// SPDX-License-Identifier: Apache-2.0
//! Keeps a will safe from before its CONNACK until it is published, so that no crash loses it.
//!
//! ```text
//!                ┌─► the store's next commit ──────────────┐
//!  admitted ─────┤                                         ├─► CONNACK
//!                └─► the node's next entry in the Raft log ┘
//! ```
//!
//! The will of a clean session is stored as a *stub*: a session with an expiry interval of 0, which has nothing but that will.

use std::sync::Arc;

use corqtt_codec::Version;
use corqtt_port::ConnectionKey;
use corqtt_port::auth::Owner;
use corqtt_port::claims::ToCluster;
use corqtt_port::held_wills::time_ms;
use corqtt_port::kernel::wall_ms;
use corqtt_port::store::{self, CLIENT_ID_BYTES_MAX, Op};
use corqtt_session::{Opening, Will};

use crate::flows::mqtt::connect::stored_will;
use crate::limited::Limited;
use crate::mqtt::stored_wills::Places;
use crate::mqtt::will_owner::WillOwner;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::waiter::Waiter;

impl Shard {
    /// Stores and announces the will of an admitted CONNECT, and has CONNACK wait for both. A stored session's will
    /// must be in the open batch already. A will that cannot be made safe now is counted, and CONNACK does not wait for it.
    pub(crate) fn secure_will(
        &mut self,
        session: SessionSlot,
        slot: ConnectionSlot,
        opening: &mut Opening,
    ) {
        let Some(will) = opening.will.as_mut() else {
            return;
        };
        let (client_id, connection) = (
            self.sessions[session].client_id(),
            self.connections.key(slot),
        );
        let needs_stub = self.needs_store(will) && !self.sessions[session].session.is_durable();
        let places = Places {
            store: needs_stub && self.can_store_will(&client_id),
            cluster: self.is_will_replicated(will),
        };
        if places.store {
            let username = self.owner(session).encode();
            self.store_stub(client_id.clone(), username, stored_will(will));
            self.sessions[session].has_stub = true;
        }
        if places.cluster {
            will.name = self
                .cluster
                .replica()
                .will_id(self.sessions[session].number);
            let row = store::Will {
                // [MQTT5-3.1.3-9] the will is due when the session ends, if that is before the end of the will delay
                delay_secs: will.delay_secs.min(opening.session_expiry_secs),
                ..stored_will(will)
            };
            self.announce_row(session, Some(row));
        }
        let has_lease = self.fence.is_current();
        if needs_stub && !places.store || !has_lease {
            self.limited_client(Limited::WillUnstored, slot);
        }
        if places.is_empty() || !has_lease {
            return;
        }
        self.wills.stored_mut().begin_wait(connection, places);
        if places.store {
            self.persistence.wait(Waiter::WillStored(connection));
        }
        if places.cluster {
            let shard = self.me;
            self.announce_behind_wills(&client_id, ToCluster::AwaitWill { shard, connection });
        }
    }

    /// The store or the cluster state has the will of a CONNECT.
    pub(crate) fn confirm_will(&mut self, connection: ConnectionKey, places: Places) {
        let ended = self.wills.stored_mut().confirm(connection, places);
        if ended.is_some_and(|wait| wait.is_last) {
            self.connect_is_durable(connection);
        }
    }

    /// Lets the CONNECTs go on that wait for `places`, because no confirmation will come soon.
    pub(crate) fn stop_awaiting_wills(&mut self, places: Places) {
        for connection in self.wills.stored().waiting_for(places) {
            if let Some(slot) = self.connections.find(connection) {
                self.limited_client(Limited::WillUnstored, slot);
                self.confirm_will(connection, places);
            }
        }
    }

    /// Lets a CONNECT go on whose time is up, if it waits only for its will. Returns whether it did.
    pub(crate) fn stop_awaiting_will(&mut self, slot: ConnectionSlot) -> bool {
        let is_waiting = self.wills.stored().is_holding_connack(slot);
        if is_waiting {
            self.limited_client(Limited::WillUnstored, slot);
            self.confirm_will(self.connections.key(slot), Places::ALL);
        }
        is_waiting
    }

    /// Whether the store has to keep this will. A row is enough for a will that is not retained, which a backup may lack.
    fn needs_store(&self, will: &Will) -> bool {
        self.persistence.has_store() && (will.message.retain || !self.is_will_replicated(will))
    }

    fn can_store_will(&self, client_id: &str) -> bool {
        !self.persistence.is_full()
            && !self.persistence.is_stalled()
            && client_id.len() <= CLIENT_ID_BYTES_MAX
    }

    fn store_stub(&mut self, client_id: Arc<str>, username: Option<Box<str>>, will: store::Will) {
        let terms = store::Terms {
            username,
            version: Version::V5,
            expiry_secs: 0,
        };
        self.persistence.push(Op::Session {
            client_id: client_id.clone(),
            terms,
            fresh: false,
        });
        self.store_will(client_id, Some(will));
    }

    /// Replaces the client's stored will.
    pub(crate) fn store_will(&mut self, client_id: Arc<str>, will: Option<store::Will>) {
        self.wills.stored_mut().remove_undecided(&client_id);
        self.persistence.push_will(client_id, will);
    }

    /// Deletes the session's stub, if it has one. No later CONNECT waits for that commit, which a full store would put off.
    pub(crate) fn remove_stub(&mut self, session: SessionSlot) {
        let entry = &mut self.sessions[session];
        if std::mem::take(&mut entry.has_stub) {
            let client_id = entry.client_id();
            self.persistence.push(Op::SessionEnded { client_id });
        }
    }

    fn has_durable_session(&self, client_id: &str) -> bool {
        let session = self.sessions.find(client_id);
        session.is_some_and(|session| self.sessions[session].session.is_durable())
    }

    /// Puts a will back into the store, because it has left its session and has to wait for an answer. Its removal
    /// is still in the open batch, so no commit lacks the will.
    pub(crate) fn store_undecided_will(&mut self, owner: &mut WillOwner, will: &Will) {
        let identity = &owner.identity;
        let client_id = identity.client_id.clone();
        if !std::mem::take(&mut owner.is_from_session)
            || !self.needs_store(will)
            || !self.can_store_will(&client_id)
        {
            return;
        }
        if self.has_durable_session(&client_id) {
            self.store_will(client_id.clone(), Some(stored_will(will)));
        } else {
            let user = Owner {
                username: identity.username.as_deref(),
                login: identity.login,
            };
            self.store_stub(client_id.clone(), user.encode(), stored_will(will));
        }
        self.wills.stored_mut().add_undecided(client_id);
    }

    /// Undoes [`Self::store_undecided_will`], unless the client's next connection has replaced that will.
    pub(crate) fn remove_decided_will(&mut self, client_id: &Arc<str>) {
        if !self.wills.stored_mut().remove_undecided(client_id) {
            return;
        }
        let client_id = client_id.clone();
        if self.has_durable_session(&client_id) {
            self.persistence.push_will(client_id, None);
        } else {
            self.persistence.push(Op::SessionEnded { client_id });
        }
    }

    /// Marks a retained will that is due at the start as held up since its client left, `ago_ms` ago. The device may be back
    /// under another client id before the will is published, and the will must then yield.
    pub(crate) fn hold_restored_will(&self, session: SessionSlot, will: &mut Will, ago_ms: u64) {
        let entry = &self.sessions[session];
        if !will.message.retain || will.delay_secs.min(entry.session.session_expiry_secs()) > 0 {
            return;
        }
        let replica = self.cluster.replica();
        let stamp = replica.stamp();
        will.name = (entry.hash ^ stamp.time).max(1);
        will.held_since_ms = Some(if self.cluster.is_on() {
            wall_ms().saturating_sub(ago_ms)
        } else {
            replica.held_wills().enable();
            // later than every stored timestamp, even if the clock has been set back
            time_ms(stamp)
        });
    }
}
