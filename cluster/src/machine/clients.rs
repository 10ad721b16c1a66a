// SPDX-License-Identifier: Apache-2.0
//! The table of client ids: who owns each id, and how claims and connections change the owner.

use compact_str::CompactString;
use corqtt_port::handover;
use serde::{Deserialize, Serialize};

use super::Machine;
use super::output::{Output, Refusal, Verdict};
use super::recent_wills::WillStage;
use super::table::{TableMetrics, metrics};
use crate::entry::{Claim, Incarnation, NodeId};
use crate::level::ProtocolLevel;

/// The owner of a client id: its user, connection and session.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClientRow {
    /// The client's login key (the user name or client id under which it has logged in), if it has one.
    pub user: Option<CompactString>,
    /// Whether the session is clean or persistent.
    pub kind: Kind,
    /// The node that the client is connected to, and that node's number for the connection.
    pub connected: Option<(NodeId, u64)>,
    /// The index of the entry that created the row, or that last gave the client id to a new connection or holder.
    pub epoch: u64,
    /// When the client connected, by its node's wall clock (ms); `u64::MAX` for a session known only from a node's store.
    pub(super) at_ms: u64,
    /// The incarnation of the owning node when the row was written.
    pub(super) incarnation: Incarnation,
}

/// Whether a session outlives its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// The session ends with its connection.
    Clean,
    /// A persistent session, which stays in a node's store.
    Kept {
        /// The node whose store has the session.
        holder: NodeId,
        /// The Session Expiry Interval (s).
        expiry_secs: u32,
    },
}

/// The serialized form of [`handover::Fate`], for snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Fate {
    Ended,
    Copied(u64),
    Stranded,
}

impl From<Fate> for handover::Fate {
    fn from(fate: Fate) -> Self {
        match fate {
            Fate::Ended => Self::Ended,
            Fate::Copied(shared_upto) => Self::Copied { shared_upto },
            Fate::Stranded => Self::Stranded,
        }
    }
}

impl Machine {
    /// Counts the persistent sessions that `node` holds. Scans all clients.
    #[must_use]
    pub fn sessions_held_by(&self, node: NodeId) -> usize {
        let rows = self.state.clients.iter();
        rows.filter(|(_, row)| row.holder() == Some(node)).count()
    }

    /// The ids of the sessions of one kind that `node` holds, in no order. Scans all rows.
    pub(crate) fn held_of_kind(
        &self,
        node: NodeId,
        kind: handover::SessionKind,
    ) -> impl Iterator<Item = &CompactString> {
        let rows = self.state.clients.iter();
        rows.filter(move |(id, row)| {
            row.holder() == Some(node) && handover::SessionKind::of(id) == kind
        })
        .map(|(id, _)| id)
    }

    /// As [`Self::sessions_held_by`], without the broker's own sessions.
    pub(crate) fn clients_held_by(&self, node: NodeId) -> usize {
        let rows = self.state.clients.iter();
        rows.filter(|(id, row)| {
            row.holder() == Some(node) && handover::SessionKind::of(id).is_client()
        })
        .count()
    }

    /// Counts the clients with persistent sessions that are connected to `node`. Scans all clients.
    pub(crate) fn persistent_clients_at(&self, node: NodeId) -> usize {
        let rows = self.state.clients.iter();
        rows.filter(|(id, row)| row.connected_holder(id) == Some(node))
            .count()
    }

    /// The owner of a client id, if it has one.
    #[must_use]
    pub fn client(&self, client_id: &str) -> Option<&ClientRow> {
        self.state.clients.get(client_id)
    }

    /// The sessions that `node` has yet to delete from its store, as (client id, log index that identifies the deletion,
    /// why). Leaves out clients for which `node` holds a newer session.
    #[must_use]
    pub fn ended_of(&self, node: NodeId) -> Vec<(CompactString, u64, handover::Fate)> {
        self.ended_since(node, 0)
    }

    /// As [`Self::ended_of`], for the deletions from the log index `since` on. Those of a dead node come in the order of the log.
    pub(crate) fn ended_since(
        &self,
        node: NodeId,
        since: u64,
    ) -> Vec<(CompactString, u64, handover::Fate)> {
        let Some(row) = self.state.nodes.get(&node) else {
            return Vec::new();
        };
        let names = row.ended.names(|(epoch, _)| *epoch >= since).into_iter();
        let ended = names.filter_map(|name| {
            let (epoch, fate) = *row.ended.get(&name)?;
            let now = self.state.clients.get(&name);
            let is_back = now.is_some_and(|now| now.holder() == Some(node) && now.epoch > epoch);
            (!is_back).then(|| (name, epoch, fate.into()))
        });
        ended.collect()
    }

    /// Counts the connected clients of all nodes. Scans all clients.
    #[must_use]
    pub fn clients_connected(&self) -> usize {
        let rows = self.state.clients.iter();
        rows.filter(|(id, row)| {
            row.connected.is_some() && handover::SessionKind::of(id).is_client()
        })
        .count()
    }

    /// The size and digest of the client table.
    #[must_use]
    pub fn client_metrics(&self) -> TableMetrics {
        metrics(&self.state.clients)
    }

    /// Records a session that a starting node has found in its store, unless that session has ended or moved meanwhile.
    pub(super) fn announce_session(
        &mut self,
        index: u64,
        node: NodeId,
        incarnation: Incarnation,
        client_id: CompactString,
        user: Option<CompactString>,
        expiry_secs: u32,
    ) {
        let row = self.state.clients.get(&client_id);
        let back_at = row
            .filter(|row| row.holder() == Some(node))
            .map(|row| row.epoch);
        let mut ended = false;
        if let Some(row) = self.state.nodes.get_mut(&node)
            && let Some((epoch, _)) = row.ended.get(&client_id).copied()
        {
            // the session has not ended if the node has claimed the client id again since
            ended = back_at.is_none_or(|back_at| back_at < epoch);
            if !ended {
                row.ended.remove(&client_id);
            }
        }
        let (epoch, at_ms) = match self.state.clients.get(&client_id) {
            // the session has ended, and the node has yet to confirm its deletion
            _ if ended => return,
            // another owner has the client id now; the node may have confirmed the deletion before the deletion was durable
            Some(row) if row.holder() != Some(node) => {
                let epoch = row.epoch;
                return self.end_held(node, client_id, epoch, Fate::Ended);
            }
            Some(row) => (row.epoch, row.at_ms),
            // `u64::MAX`: a connection that was admitted without knowing of this session never counts as the later one
            None => (index, u64::MAX),
        };
        let row = ClientRow {
            user,
            kind: Kind::Kept {
                holder: node,
                expiry_secs,
            },
            connected: None,
            epoch,
            at_ms,
            incarnation,
        };
        self.state.clients.insert(client_id, row);
    }

    pub(super) fn connected(
        &mut self,
        node: NodeId,
        client_id: CompactString,
        connection: u64,
        since: u64,
        new: ClientRow,
    ) {
        if let Some(row) = self.state.clients.get(&client_id) {
            if row
                .connected
                .is_some_and(|(at, known)| at == node && known > connection)
            {
                return;
            }
            let is_elsewhere = row.owners().any(|owner| owner != node);
            // This delta may be old, if its node was cut off. A connection that was admitted without knowing of a persistent
            // session must not end that session.
            let is_earlier = row.holder().is_some() || row.at_ms >= new.at_ms;
            let is_other_users =
                self.has_login_keys() && row.user.is_some() && row.user != new.user;
            if is_elsewhere && row.epoch > since && (is_earlier || is_other_users) {
                self.will_too_late((node, connection), &client_id);
                return self.take_over_connection(node, client_id, new.incarnation, connection);
            }
            if let Some(old) = row.connected.filter(|(at, _)| *at != node) {
                self.will_too_late(old, &client_id);
            }
        }
        self.set_owner(client_id, new, true);
    }

    /// Gives a client id to a new owner, and has a previous connection on another node closed. With Clean Start, a previous
    /// session on another node is ended. Without Clean Start it is stranded: its holder is down, and forwards the queue on
    /// its return.
    fn set_owner(&mut self, client_id: CompactString, row: ClientRow, clean_start: bool) {
        self.abort_hand_over(&client_id);
        if clean_start {
            self.give_up_stranded(&client_id);
        }
        let mut goes_on = false;
        let (owner, holder, epoch) = (row.connected, row.holder(), row.epoch);
        if let Some(old) = self.state.clients.insert(client_id.clone(), row) {
            if let Some((node, connection)) = old.connected
                && owner.map(|(node, _)| node) != Some(node)
            {
                self.take_over_connection(node, client_id.clone(), old.incarnation, connection);
            }
            match (old.holder(), owner) {
                (None, _) => {}
                (former, _) if former == holder => goes_on = !clean_start,
                (Some(former), Some(_)) if !clean_start => {
                    self.end_held(former, client_id.clone(), epoch, Fate::Stranded)
                }
                (Some(former), _) => self.end_held(former, client_id.clone(), epoch, Fate::Ended),
            }
        }
        if !clean_start && owner.is_some_and(|(node, _)| node == self.me) {
            self.expect_stranded(&client_id);
        }
        self.update_due(&client_id, goes_on);
    }

    /// Records that `node` must close a client's connection, unless `node` has begun a later incarnation. The record stays
    /// until the node confirms, which may take long, or begins another incarnation.
    fn take_over_connection(
        &mut self,
        node: NodeId,
        client_id: CompactString,
        incarnation: Incarnation,
        connection: u64,
    ) {
        if let Some(row) = self.state.nodes.get_mut(&node)
            && row.incarnation == Some(incarnation)
        {
            let known = row.taken.get(&client_id).copied().unwrap_or(0);
            row.taken.insert(client_id.clone(), connection.max(known));
        }
        if node == self.me {
            self.outputs.push(Output::Taken {
                client_id,
                boot: incarnation,
                connection,
            });
        }
    }

    /// Records that `holder` must delete a session from its store. The record outlasts the node's death, because the
    /// confirmation may take long.
    pub(super) fn end_held(
        &mut self,
        holder: NodeId,
        client_id: CompactString,
        epoch: u64,
        fate: Fate,
    ) {
        debug_assert_ne!(
            self.holder_of(&client_id),
            Some(holder),
            "the holder is to delete the current session of {client_id}"
        );
        let Some(row) = self.state.nodes.get_mut(&holder) else {
            return;
        };
        row.ended.insert(client_id.clone(), (epoch, fate));
        if holder == self.me {
            let fate = fate.into();
            self.outputs.push(Output::Ended {
                client_id,
                epoch,
                fate,
            });
        }
    }

    /// Applies [`Delta::Ended`]: `node` has deleted a session from its store.
    pub(super) fn ended(&mut self, node: NodeId, client_id: &str, epoch: u64) {
        if let Some(row) = self.state.nodes.get_mut(&node)
            && row.ended.get(client_id).is_some_and(|(by, _)| *by == epoch)
        {
            row.ended.remove(client_id);
        }
        let row = self.state.clients.get(client_id);
        if row.is_some_and(|row| row.holder() == Some(node) && row.epoch == epoch) {
            self.abort_hand_over(client_id);
            self.state.clients.remove(client_id);
        }
    }

    pub(super) fn disconnected(
        &mut self,
        node: NodeId,
        client_id: &CompactString,
        connection: u64,
    ) {
        if let Some(row) = self.state.nodes.get_mut(&node)
            && row
                .taken
                .get(client_id)
                .is_some_and(|taken| *taken <= connection)
        {
            row.taken.remove(client_id);
        }
        let row = self.state.clients.get(client_id);
        let Some(row) = row.filter(|row| row.connected == Some((node, connection))) else {
            return;
        };
        match row.kind {
            Kind::Clean => {
                self.state.clients.remove(client_id);
            }
            Kind::Kept { .. } => {
                let row = ClientRow {
                    connected: None,
                    ..row.clone()
                };
                self.state.clients.insert(client_id.clone(), row);
            }
        }
    }

    /// Applies a claim, or repeats its verdict. `will` is the id of the connection's will, if it has one.
    pub(super) fn claim(
        &mut self,
        index: u64,
        claim: Claim,
        will: Option<u64>,
    ) -> Result<Verdict, Refusal> {
        let row = self.current(claim.node, claim.boot)?;
        if row.part.is_some() {
            return Err(row.other_boot());
        }
        if claim.answered > row.answered {
            row.answered = claim.answered;
            row.claims = row.claims.split_off(&claim.answered);
        }
        if claim.number < row.answered {
            return Err(Refusal::Answered);
        }
        if let Some(verdict) = row.claims.get(&claim.number) {
            return Ok(verdict.clone());
        }
        let (node, number) = (claim.node, claim.number);
        let will = will.map(|name| (claim.client_id.clone(), name));
        let verdict = self.decide_claim(index, claim);
        if let (Verdict::Granted { .. }, Some((client_id, name))) = (&verdict, will) {
            self.state
                .recent_wills
                .insert(&client_id, name, WillStage::Claimed);
        }
        if let Some(row) = self.state.nodes.get_mut(&node) {
            row.claims.insert(number, verdict.clone());
        }
        Ok(verdict)
    }

    /// Withdraws a claim. Returns [`Verdict::Void`], or the claim's verdict if the claim was applied first.
    pub(super) fn withdraw_claim(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        number: u64,
    ) -> Result<Verdict, Refusal> {
        let row = self.current(node, incarnation)?;
        if number < row.answered {
            return Err(Refusal::Answered);
        }
        let verdict = row.claims.entry(number).or_insert(Verdict::Void);
        Ok(verdict.clone())
    }

    /// Whether all members follow the rules of [`ProtocolLevel::LOGIN_KEYS`].
    fn has_login_keys(&self) -> bool {
        self.state.protocol_level >= ProtocolLevel::LOGIN_KEYS
    }

    fn decide_claim(&mut self, index: u64, claim: Claim) -> Verdict {
        let mut is_held_here = false;
        if let Some(row) = self.state.clients.get(&claim.client_id) {
            // a session without a login key, such as one from before authentication was on, goes to any client with its id
            let is_free = self.has_login_keys() && row.user.is_none();
            if !is_free && row.user != claim.user {
                return Verdict::OtherUser;
            }
            if let Some(holder) = row.holder()
                && !claim.clean_start
                && (holder != claim.node && !self.is_down(holder)
                    || self.move_of(&claim.client_id).is_some())
            {
                return Verdict::HeldBy(holder);
            }
            is_held_here = row.holder() == Some(claim.node);
        }
        // a resumed session stays persistent, if only until this connection ends
        let goes_on = !claim.clean_start && is_held_here;
        let kind = match claim.expiry_secs {
            0 if !goes_on => Kind::Clean,
            expiry_secs => Kind::Kept {
                holder: claim.node,
                expiry_secs,
            },
        };
        let row = ClientRow::new(&claim, kind, index);
        self.set_owner(claim.client_id, row, claim.clean_start);
        Verdict::Granted { epoch: index }
    }
}

impl ClientRow {
    /// The row for a claim that was granted at the log index `epoch`.
    pub(crate) fn new(claim: &Claim, kind: Kind, epoch: u64) -> Self {
        Self {
            user: claim.user.clone(),
            kind,
            connected: Some((claim.node, claim.connection)),
            epoch,
            at_ms: claim.at_ms,
            incarnation: claim.boot,
        }
    }

    /// The node whose store has the session; `None` for a clean session.
    #[must_use]
    pub const fn holder(&self) -> Option<NodeId> {
        match self.kind {
            Kind::Clean => None,
            Kind::Kept { holder, .. } => Some(holder),
        }
    }

    /// The holder of a client's persistent session, if the client is connected. `None` for the broker's own sessions.
    pub(crate) fn connected_holder(&self, client_id: &str) -> Option<NodeId> {
        let is_client = || handover::SessionKind::of(client_id).is_client();
        self.holder()
            .filter(|_| self.connected.is_some() && is_client())
    }

    /// The nodes that have the client's connection or its session.
    fn owners(&self) -> impl Iterator<Item = NodeId> {
        let connected = self.connected.map(|(node, _)| node);
        connected.into_iter().chain(self.holder())
    }
}
