// SPDX-License-Identifier: Apache-2.0
//! Acts in the cluster on behalf of this node's shards: claims, wills and bans.
//!
//! ```text
//!  shards ─ ToCluster ───► requests ─► claims, wills, bans ─► Proposer
//!  shards ◄─ FromCluster ─ events ◄─────────────────────────── CoreEvent
//! ```
//!
//! Requests and events are handled on the cluster thread, which never blocks on a shard.

mod bans;
mod claims;
mod earlier_wills;
mod events;
mod hold_ups;
mod opening;
mod requests;
#[cfg(test)]
mod tests;
mod wills;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::Duration;

use corqtt_port::calendar::Calendar;
use corqtt_port::claims::{FromCluster, LeaseGrant, ToCluster};
use corqtt_port::departure::Directions;
use corqtt_port::locks::lock;
use corqtt_port::orphan::OrphanedStores;
use corqtt_port::replica::ReplicaState;
use corqtt_topics::ShardId;

use crate::carrier::Carrier;
use crate::core::{CoreEvent, OwnRows, Proposer};
use crate::exchange::{Exchange, ExchangeCarrier, Shards};
use crate::handover::{HandOvers, Holder};
use crate::own::{OwnClients, OwnWills};

/// The pause before a proposal is retried or the lease is checked again.
const RETRY: Duration = Duration::from_millis(100);

/// Sends the shards the cluster's messages that are not part of a stream. No method may block.
pub trait Mailboxes: Shards {
    /// Sends one shard a message about its clients.
    fn tell(&self, shard: ShardId, message: FromCluster);
    /// Tells one shard whether to redirect its clients, and to which servers.
    fn direct(&self, shard: ShardId, directions: Directions);
}

/// What a [`Member`] needs to know of its node.
#[derive(derive_more::Debug)]
#[debug("MemberSettings {{ .. }}")]
pub struct MemberSettings {
    /// How many shards the node has.
    pub shards: u8,
    /// How many streams to other nodes each shard has.
    pub nodes: u8,
    /// A random number that tells this process's streams from those of earlier ones.
    pub process: u64,
    /// Gives the shard that owns a client id.
    pub owner: Arc<dyn Fn(&str) -> usize + Send + Sync>,
    /// `connect-timeout`, from which the time limits of claims are derived.
    pub connect_timeout: Duration,
    /// How long a redirected client has to reconnect before its will is sent.
    pub drain_timeout: Duration,
    /// A peer whose streams hold entries and do not advance for this long is not waited for.
    pub link_stall: Duration,
    /// Hand-overs stop waiting for a member that has been unreachable or lagging for this long.
    pub holder_timeout: Duration,
    /// The share of `memory-max` for the encoded sessions that are being handed over.
    pub giving_bytes_max: usize,
    /// Clients with clean sessions may connect although the node starts without a majority.
    pub minority_start: bool,
    /// Says until when the shards may trust the tables.
    pub lease: Arc<LeaseGrant>,
    /// The retained-message and link state that the shards share.
    pub copies: Arc<ReplicaState>,
    /// The clock by which sessions and messages expire.
    pub calendar: Calendar,
    /// Opens the orphaned stores of dead nodes; `None` if the store engine is not shared between nodes.
    pub estates: Option<Arc<dyn OrphanedStores>>,
    /// Carries one message when clients may connect. The sender is dropped unused if this node is excluded before that.
    pub ready: mpsc::Sender<()>,
    /// Stops the broker when this node is excluded from its cluster. Must not block.
    pub stop_broker: fn(),
}

/// Serves the shards' requests on the cluster thread, and passes the cluster's events to the shards.
#[derive(derive_more::Debug)]
#[debug("Member {{ .. }}")]
pub struct Member {
    exchange: Arc<Exchange>,
    clients: Arc<Mutex<OwnClients>>,
    wills: Arc<Mutex<OwnWills>>,
    replica: Arc<ReplicaState>,
    /// See [`MemberSettings::drain_timeout`].
    drain_timeout: Duration,
    lease: Arc<LeaseGrant>,
    mailboxes: Arc<dyn Mailboxes>,
    shards: u8,
    /// Maps a client id to the shard that owns it.
    owner: Arc<dyn Fn(&str) -> usize + Send + Sync>,
    /// How long a claim or ban that was sent to the leader may wait for its answer.
    claim_max: Duration,
    /// Unset until the cluster thread has started.
    proposer: OnceLock<Proposer>,
    hand_overs: OnceLock<Arc<HandOvers>>,
    orphaned_stores: Option<Arc<dyn OrphanedStores>>,
    calendar: Calendar,
    holder_timeout: Duration,
    giving_bytes_max: usize,
    minority_start: bool,
    stop_broker: fn(),
    /// Sessions whose clients began new sessions elsewhere, each with the index of that claim. The shards are told only once
    /// this node has a lease, because the queued messages must be forwarded by current routes.
    stranded: Mutex<Vec<(Box<str>, u64)>>,
    /// The task that waits for the peers' retained messages has been spawned.
    is_comparing: AtomicBool,
    ready: Mutex<Option<mpsc::Sender<()>>>,
    /// The reason from [`CoreEvent::Out`].
    exclusion: OnceLock<String>,
    /// This node is announcing the end of its own incarnation, so being declared dead is no error.
    is_stopping: AtomicBool,
}

impl Member {
    /// Creates the member before the cluster thread starts. `restored` is what the shards have reported from the store.
    pub fn new(
        settings: MemberSettings,
        mailboxes: impl Mailboxes + Clone,
        restored: Vec<ToCluster>,
    ) -> Arc<Self> {
        let exchange = Exchange::new(
            settings.shards,
            settings.nodes,
            settings.process,
            settings.copies.clone(),
            settings.calendar,
            settings.link_stall,
            Box::new(mailboxes.clone()),
        );
        let mut clients = OwnClients::new();
        for message in restored {
            match message {
                ToCluster::Marked(serial) => _ = exchange.intake().note(serial),
                message => record_held_session(&mut clients, message),
            }
        }
        exchange.intake().guard(settings.lease.clone());
        Arc::new(Self {
            exchange,
            clients: Arc::new(Mutex::new(clients)),
            wills: Arc::default(),
            replica: settings.copies,
            drain_timeout: settings.drain_timeout,
            lease: settings.lease,
            mailboxes: Arc::new(mailboxes),
            shards: settings.shards,
            owner: settings.owner,
            // half, so that the verdict arrives before the shard gives up on the client
            claim_max: settings.connect_timeout / 2,
            proposer: OnceLock::new(),
            hand_overs: OnceLock::new(),
            orphaned_stores: settings.estates,
            calendar: settings.calendar,
            holder_timeout: settings.holder_timeout,
            giving_bytes_max: settings.giving_bytes_max,
            minority_start: settings.minority_start,
            stop_broker: settings.stop_broker,
            stranded: Mutex::default(),
            is_comparing: AtomicBool::default(),
            ready: Mutex::new(Some(settings.ready)),
            exclusion: OnceLock::new(),
            is_stopping: AtomicBool::default(),
        })
    }

    /// Returns the callback that collects this node's rows at the beginning of each incarnation.
    pub fn rows(self: &Arc<Self>) -> impl FnMut() -> OwnRows + Send + use<> {
        let member = self.clone();
        move || {
            let mut deltas = member.exchange.routes();
            deltas.extend(lock(&member.wills).rows());
            let mut clients = lock(&member.clients);
            deltas.extend(clients.take_early());
            OwnRows {
                sessions: clients.sessions().collect(),
                deltas,
            }
        }
    }

    /// Returns the callback that handles the cluster thread's events.
    pub fn ear(self: &Arc<Self>) -> impl FnMut(CoreEvent) + Send + use<> {
        let member = self.clone();
        move |event| member.handle_event(event)
    }

    /// The streams that the links to peers are to carry.
    pub fn carrier(&self) -> Arc<dyn Carrier> {
        Arc::new(ExchangeCarrier(self.exchange.clone()))
    }

    /// Call this once the cluster thread has started. The shards' requests are handled from then on.
    pub fn attend(self: &Arc<Self>, proposer: &Proposer) -> Arc<HandOvers> {
        let mailboxes = self.mailboxes.clone();
        let holder = Holder {
            shards: usize::from(self.shards),
            owner: self.owner.clone(),
            tell: Box::new(move |shard, message| mailboxes.tell(ShardId(shard as u8), message)),
            clients: self.clients.clone(),
            wills: self.wills.clone(),
            lease: self.lease.clone(),
            calendar: self.calendar,
            exchange: self.exchange.clone(),
            estates: self.orphaned_stores.clone(),
            holder_timeout: self.holder_timeout,
            giving_bytes_max: self.giving_bytes_max,
        };
        let hand_overs = self
            .hand_overs
            .get_or_init(|| HandOvers::start(proposer, holder));
        let _ = self.proposer.set(proposer.clone());
        self.exchange.set_tables(proposer.clone());
        self.watch_protocol_level();
        // report the entries that the shards applied before there was a proposer
        proposer.applied(self.lease.applied());
        proposer.spawn(self.exchange.clone().keep_rerouting());
        if self.minority_start {
            proposer.spawn(self.clone().open_cut_off());
        }
        hand_overs.clone()
    }

    /// The node is about to tell the others that it stops, so being declared dead is no error.
    pub fn expect_stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Whether this node cannot take part in its cluster; [`Self::exclusion`] says why.
    #[must_use]
    pub fn is_out(&self) -> bool {
        self.exclusion().is_some()
    }

    /// Why this node cannot stay in the cluster; `None` while it can.
    #[must_use]
    pub fn exclusion(&self) -> Option<&str> {
        self.exclusion.get().map(String::as_str)
    }

    /// Sends a message to the shard that owns `client_id`.
    fn notify_owner(&self, client_id: &str, message: impl FnOnce(Arc<str>) -> FromCluster) {
        let message = message(client_id.into());
        let shard = ShardId((self.owner)(client_id) as u8);
        self.mailboxes.tell(shard, message);
    }

    fn has_applied(&self, index: u64) {
        self.lease.set_applied(index);
        if let Some(proposer) = self.proposer.get() {
            proposer.applied(index);
        }
    }

    fn proposer(&self) -> &Proposer {
        let proposer = self.proposer.get();
        proposer.expect("requests and due wills are ignored until `attend`")
    }
}

fn record_held_session(clients: &mut OwnClients, message: ToCluster) {
    if let ToCluster::Held {
        client_id,
        username,
        expiry_secs,
    } = message
    {
        let user = username.as_deref().map(Into::into);
        clients.hold((*client_id).into(), user, expiry_secs);
    }
}
