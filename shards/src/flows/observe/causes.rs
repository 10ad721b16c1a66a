// SPDX-License-Identifier: Apache-2.0
//! Records the causes for refused, dropped and unstable clients, and reports them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};

use corqtt_codec::{QoS, namespace};
use corqtt_port::auth::UNKNOWN_USER;
use corqtt_session::{Cause, Threshold};

use crate::groups::segments::DECLARED_MARK;
use crate::mqtt::activity::Start;
use crate::mqtt::problems::{Problem, shortened};
use crate::mqtt::sessions::SessionEntry;
use crate::net::connection::Stage;
use crate::net::connections::Connections;
use crate::net::reason::{Why, without_token};
use crate::observe::cause_log::{AffectedClient, CauseReport, Victim};
use crate::observe::listing::{COPY_COST, Cost};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::socket::listener::Peer;

/// A subscriber is stuck if it acknowledges nothing for this long.
const STUCK_SECS: u8 = 10;
/// A silent client with fewer messages may only have lost its network, which its keep-alive will show.
const STUCK_MESSAGES_MIN: usize = 5;
/// Fewer messages are no backlog: a device that sleeps has a few commands queued.
const BACKLOG_MIN: usize = 100;
/// A subscriber is behind if its messages would take it this long.
const BACKLOG_SECS: f32 = 10.0;
const UNREAD_BYTES_MIN: usize = 64 << 10;
/// A shorter connection may be part of a reconnect loop.
const SHORT_CONNECTION_MS: u64 = 10_000;
/// The filters of one client that are looked at, and those of a shard that are checked for typing errors.
const CLIENT_FILTERS_MAX: usize = 4;
const UNMATCHED_FILTERS_MAX: usize = 32;
/// The clients of a shard that are checked for a session under the id that they send.
const RENAMED_MAX: usize = 8;

/// What a shard knows of the clients of one tenant, or of all clients.
#[derive(Debug)]
pub struct ShardCauses {
    pub causes: Vec<CauseReport>,
    /// Some clients that have connected lately and were sent nothing. The detail is one of their filters.
    pub unmatched: Vec<AffectedClient>,
    /// Some clients that have connected lately, and whose user name has replaced their id: the qualified id of each one's
    /// session, and the client under the id that it has sent.
    pub renamed: Vec<(String, AffectedClient)>,
}

/// `id` is qualified.
pub(crate) fn victim<'a>(id: &'a str, username: &'a str, peer: Option<Peer>) -> Victim<'a> {
    let (namespace, id) = namespace::split_id(id);
    Victim {
        namespace,
        id,
        username: without_token(username),
        address: peer.and_then(Peer::ip),
    }
}

pub(super) fn victim_of<'a>(entry: &'a SessionEntry, connections: &Connections) -> Victim<'a> {
    let peer = connections
        .get(entry.connection)
        .map(|current| current.peer);
    let peer = peer.or_else(|| entry.activity.past.as_ref()?.peer);
    let username = (entry.session.username()).filter(|name| *name != DECLARED_MARK);
    victim(
        entry.session.client_id(),
        username.unwrap_or_default(),
        peer,
    )
}

/// The last topic or filter of a problem, and the rule that decided.
pub(super) fn last_subject(problem: &Problem) -> impl Display {
    fmt::from_fn(|f| {
        f.write_str(problem.kind.reason())?;
        if !problem.topic.is_empty() {
            write!(f, " at {:?}", problem.topic)?;
        }
        if !problem.rule.is_empty() {
            write!(f, ", rule {:?}", problem.rule)?;
        }
        Ok(())
    })
}

impl Shard {
    pub(crate) fn record_cause(
        &mut self,
        cause: Cause,
        count: u64,
        victim: &Victim<'_>,
        detail: &dyn Display,
    ) {
        let causes = self.operators.causes_mut();
        causes.record((cause, count), victim, detail, self.now.mono_ms);
    }

    pub(crate) fn record_session_cause(
        &mut self,
        cause: Cause,
        count: u64,
        session: SessionSlot,
        detail: &dyn Display,
    ) {
        let victim = victim_of(&self.sessions[session], &self.connections);
        let causes = self.operators.causes_mut();
        causes.record((cause, count), &victim, detail, self.now.mono_ms);
    }

    /// For a cause that has a qualified topic or filter, and no client.
    pub(crate) fn record_subject_cause(
        &mut self,
        cause: Cause,
        count: u64,
        subject: &str,
        reason: &str,
    ) {
        let victim = Victim {
            namespace: namespace::of_subject(subject),
            ..Victim::default()
        };
        let written = namespace::written(victim.namespace, subject);
        let detail = format_args!("{reason} at {:?}", shortened(&written));
        self.record_cause(cause, count, &victim, &detail);
    }

    /// Records a connection that is refused before it has a slot.
    pub(crate) fn record_early_refusal(
        &mut self,
        cause: Cause,
        listener: Option<u16>,
        peer: Peer,
        why: &Why,
    ) {
        let tenants = self.node.tenants();
        let tenant = listener.and_then(|listener| tenants.named(tenants.of_listener(listener)?));
        let victim = Victim {
            namespace: tenant.as_ref().map(|tenant| &**tenant.namespace()),
            address: peer.ip(),
            ..Victim::default()
        };
        self.record_cause(cause, 1, &victim, why);
    }

    /// Records why the connection in `slot` ends.
    pub(super) fn record_close_cause(&mut self, slot: ConnectionSlot, cause: Cause, why: &Why) {
        let connection = &self.connections[slot];
        let names = super::tracing::subject(connection, &self.sessions);
        let mut victim = victim(names.id, names.username, Some(connection.peer));
        if cause == Cause::IdInvalid {
            // the client may have written a qualified id itself
            (victim.namespace, victim.id) = (None, names.id);
        }
        let tenants = self.node.tenants();
        let of_listener = tenants.of_listener(connection.listener);
        let of_listener = of_listener.and_then(|name| tenants.named(name));
        if let Some(tenant) = &of_listener {
            victim.namespace = Some(tenant.namespace());
        }
        let is_unknown = matches!(why, Why::Denied(denial) if denial.cause.ends_with(UNKNOWN_USER));
        // an unknown name may be a password in the wrong field, and the notes are on many screens
        let remark = match is_unknown.then(|| std::mem::take(&mut victim.username)) {
            Some("") => " (it sends no user name)",
            Some(_) => " (the name may be a password, so only corqtt ctl why and the log show it)",
            None => "",
        };
        let listener = self.config.listeners.get(usize::from(connection.listener));
        let detail = fmt::from_fn(|f| match listener.filter(|_| names.id.is_empty()) {
            Some(listener) => write!(f, "listener {}: {why}{remark}", listener.id),
            None => write!(f, "{why}{remark}"),
        });
        let causes = self.operators.causes_mut();
        causes.record((cause, 1), &victim, &detail, self.now.mono_ms);
    }

    /// Records what is wrong with the way in which a connected client uses its connections and its session.
    pub(super) fn record_habits(&mut self, slot: ConnectionSlot, why: &Why) {
        let connection = &self.connections[slot];
        if connection.stage != Stage::Live || !connection.privileges.is_limited() {
            return;
        }
        let session = connection.session;
        let entry = &self.sessions[session];
        let (activity, is_planned) = (&entry.activity, matches!(why, Why::Disconnected(_)));
        let lasted_ms = self.now.wall_ms.saturating_sub(activity.connected_at_ms);
        let is_looping = is_planned && activity.reconnects > 0 && lasted_ms < SHORT_CONNECTION_MS;
        let misses_messages = || {
            let filters = self.router.topics().subscriptions(session.key());
            let mut filters = filters.take(CLIENT_FILTERS_MAX);
            filters.any(|(filter, options)| {
                options.qos != QoS::AtMostOnce && !self.groups.is_declared(filter)
            })
        };
        let of_session = match activity.start {
            _ if !is_planned || entry.has_random_id() => None,
            Start::Missing if !entry.session.is_persistent() => Some(Cause::SessionNotKept),
            Start::Clean => Some(Cause::CleanStart),
            Start::Missing | Start::Resumed => None,
        };
        if let Some(cause) = of_session.filter(|_| misses_messages()) {
            self.record_session_cause(cause, 1, session, &"");
        }
        if is_looping {
            self.record_session_cause(Cause::ReconnectLoop, 1, session, &"");
        }
    }

    /// Records the queue of a persistent session that ends. A clean session is meant to take its queue along.
    pub(crate) fn record_ended_queue(&mut self, session: SessionSlot) {
        let state = &self.sessions[session].session;
        let queued = state.queue_len() as u64;
        if queued > 0 && state.is_persistent() && !state.kind().is_queue_only() {
            self.record_session_cause(Cause::SessionEnded, queued, session, &"");
        }
    }

    /// Records a session that is stuck, behind or abandoned. The sweep calls this once in each pass.
    pub(crate) fn survey_session(&mut self, session: SessionSlot) {
        let entry = &self.sessions[session];
        let waiting = entry.session.queue_len() + entry.session.inflight_len();
        let connection = self.connections.get(entry.connection);
        let is_blocked = connection.is_some_and(|connection| connection.write_blocked);
        // groups and outputs report their own backlogs
        if waiting == 0 && !is_blocked
            || entry.session.kind().is_queue_only()
            || !entry.privileges.is_limited()
        {
            return;
        }
        let stuck_secs = entry.activity.unacknowledged_secs();
        let stuck_since_ms = (self.now.mono_ms).saturating_sub(u64::from(stuck_secs) * 1000);
        let is_behind = waiting as f32 > entry.activity.sent.per_sec() * BACKLOG_SECS;
        let (cause, count) = match connection {
            None if waiting >= BACKLOG_MIN => (Cause::OfflineQueues, waiting),
            Some(connection)
                if stuck_secs >= STUCK_SECS
                    && (waiting >= STUCK_MESSAGES_MIN || connection.clock_ms > stuck_since_ms) =>
            {
                (Cause::NoAcknowledgements, waiting)
            }
            Some(_) if waiting >= BACKLOG_MIN && is_behind => (Cause::Backlog, waiting),
            Some(_) if self.unread_bytes(entry.connection) >= UNREAD_BYTES_MIN => {
                (Cause::SocketFull, 1)
            }
            _ => return,
        };
        self.record_session_cause(cause, count as u64, session, &"");
    }

    /// Counts the dropped messages that had no session here, such as those of an outbox.
    pub(crate) fn record_other_drops(&mut self) {
        let mut sums = BTreeMap::new();
        for (reason, count) in self.metrics.drops().all().filter(|(_, count)| *count > 0) {
            let cause = reason.cause();
            // the metric of ended sessions also counts the queues of clean ones
            if cause != Cause::SessionEnded && cause.explanation().threshold == Threshold::Once {
                *sums.entry(cause).or_default() += count;
            }
        }
        for (cause, sum) in sums {
            let causes = self.operators.causes_mut();
            causes.raise_to(cause, sum, self.now.mono_ms);
        }
    }

    pub(super) fn report_causes(&mut self, of: Option<&str>, cost: &mut Cost) -> ShardCauses {
        self.record_other_drops();
        let log = self.operators.causes();
        let causes = log.report(of, self.now.mono_ms);
        let mut unmatched = Vec::new();
        for session in log.newcomers() {
            let Some(entry) = self.sessions.get(session).filter(|entry| entry.used) else {
                continue;
            };
            let victim = victim_of(entry, &self.connections);
            if victim.namespace != of
                || !entry.session.is_connected()
                || entry.activity.sent.total() > 0
            {
                continue;
            }
            let room = CLIENT_FILTERS_MAX.min(UNMATCHED_FILTERS_MAX - unmatched.len());
            for (filter, _) in self.router.topics().subscriptions(session.key()).take(room) {
                let mut client = AffectedClient::default();
                client.set_details(&victim, &self.as_written(session, filter));
                client.ms_ago = (self.now.wall_ms).saturating_sub(entry.activity.connected_at_ms);
                unmatched.push(client);
            }
        }
        let named: usize = causes.iter().map(|report| report.clients.len()).sum();
        cost.add(
            log.newcomers().count() + (named + unmatched.len()) * COPY_COST,
            0,
        );
        let renamed = self.renamed_newcomers(of);
        ShardCauses {
            causes,
            unmatched,
            renamed,
        }
    }

    fn renamed_newcomers(&self, of: Option<&str>) -> Vec<(String, AffectedClient)> {
        let describe = |session| {
            let entry = self.sessions.get(session).filter(|entry| entry.used)?;
            let id = entry.activity.sent_id()?;
            let victim = Victim {
                id,
                ..victim_of(entry, &self.connections)
            };
            let mut client = AffectedClient {
                count: 1,
                ..AffectedClient::default()
            };
            client.set_details(&victim, &"");
            let is_asked_for = of.is_none() || victim.namespace == of;
            is_asked_for.then(|| (entry.session.client_id().to_owned(), client))
        };
        let mut seen = BTreeSet::new();
        let newcomers = self.operators.causes().newcomers();
        let distinct = newcomers.filter(|session| seen.insert(session.index()));
        distinct.filter_map(describe).take(RENAMED_MAX).collect()
    }
}
