// SPDX-License-Identifier: Apache-2.0
//! The cluster's thread of a node: finds the others, is a member, says this node's rows, keeps its lease, and leads if it
//! is to.
//!
//! ```text
//!  gossip ─ Seen, Gone ─► links to everybody ─► raft ─► tables ─► CoreEvent::Applied ... to the broker
//!  broker ─ deltas ─► rows, one entry at a time      broker ─ applied ─► lease ─► CoreEvent::Lease
//!  leader: members become learners and voters; who is silent on gossip and link for `dead_node` is dead
//! ```
//!
//! Everything runs on one thread, and nothing on it waits for a disk or a name.

mod birth;
mod deaths;
mod link_health;
mod links;
mod numbers;
mod obstacles;
mod places;
mod reception;
mod recovery;
mod strangers;
mod surroundings;
mod upgrade;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak, mpsc as std_mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use compact_str::CompactString;
use corqtt_port::departure::Directions;
use corqtt_port::handover::Fate;
use corqtt_port::kernel::boottime_ns;
use corqtt_quic::{Endpoint, Identity, InvalidIdentity};
use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, interval, sleep, timeout, timeout_at};

use crate::batch::ClientEntry;
use crate::entry::{Boot, Delta, Entry, NodeId, Rows, Timeouts};
use crate::gossip::{Card, Event, Settings as GossipSettings, Tags};
use crate::handover::HandOvers;
use crate::lease::Lease;
use crate::level::ProtocolLevel;
use crate::machine::{Answer, ClientRow, MEMBERS_MAX, Machine, NodeRow, Output, Refusal};
use crate::raft::{
    Agreed, Applied, AskError, BatchError, Batcher, Peers, RaftFailure, RaftNode, RaftTiming,
};
use crate::threads::{aside, lock};
use birth::Birth;
pub use birth::is_member_directory;
use deaths::Deaths;
pub use links::Carrier;
pub(crate) use links::HAND_OVER;
use links::{Answering, Dialler, Dialling, Greeting, Heard, Hello};
pub use numbers::{CoreNumbers, GossipNumbers, PeerNumbers, StatisticsAsked, StreamNumbers};
use numbers::{Statistics, Tally};
use obstacles::{NO_CLUSTER, NO_MAJORITY, Unjoined, Unled};
use places::Places;
use reception::Reception;
pub use recovery::Recovery;
use strangers::{Door, Strangers};
use surroundings::Real;
pub use surroundings::{Change, Gossiping, OnApplied, Presence, Surroundings};
use voters::Member;

/// Between two entries with rows that nobody waits for.
const PACE: Duration = Duration::from_millis(20);
/// Seeds, and members that nobody sees alive, are joined anew so often.
const TEND_PERIOD: Duration = Duration::from_secs(2);
/// For so long after its start the others may have a node at its former address, and do not look for it elsewhere.
const BACK_WITHIN: Duration = Duration::from_secs(30);
/// How often a leader looks at its members, and each node at where they are.
const LEAD_PERIOD: Duration = Duration::from_millis(250);
/// Peers that dialled this node and are not dialled back yet; the next one waits.
const CALLED_MAX: usize = 64;
const QUORUM_PERIOD: Duration = Duration::from_millis(50);
/// How long one try of the cluster's own entries may take.
const TRY_MAX: Duration = Duration::from_secs(5);
/// A founder asks the seeds for so long whether there is a cluster already.
const ASK_SEEDS: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(100);
/// How long a node that nobody leads waits before it asks whether it still is a member.
const ASK_WHETHER_MEMBER: Duration = Duration::from_secs(3);
/// Deltas of one entry, and about how many bytes they may take; of a series' part too. Other entries wait behind it.
const DELTAS_MAX: usize = 1000;
const PART_BYTES_MAX: usize = 64 << 10;
/// What this node has to say may wait up to so many bytes; then it lets nobody in who would add to it.
const UNSAID_BYTES_MAX: usize = 64 << 20;
/// A learner that lacks no more entries than this has caught up.
const BEHIND_MAX: u64 = 1000;
/// A lease, and what two clocks may differ by.
const LEASES_TO_SETTLE: f64 = 1.1;
/// How long a node that stops tries to tell the others.
const GOODBYE_MAX: Duration = Duration::from_secs(2);
/// How long a node that is no member any more waits until raft does without its vote.
const LEAVE_MAX: Duration = Duration::from_secs(10);
/// What others on their way down said last comes within this.
const LAST_WORDS: Duration = Duration::from_millis(20);

/// Whether a node founds a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// It joins one.
    No,
    /// If no seed knows of one.
    IfNone,
    /// Without asking.
    Force,
}

/// What the cluster's thread needs to begin.
#[derive(Clone)]
pub struct CoreSettings {
    /// This node's name, unlike any other member's.
    pub name: CompactString,
    /// Where raft keeps its log, and the node who it is.
    pub directory: PathBuf,
    /// Gossip listens here, TCP and UDP.
    pub gossip: SocketAddr,
    /// Where the others are told that it does.
    pub gossip_advertise: Option<SocketAddr>,
    /// Links are taken here (UDP).
    pub links: SocketAddr,
    /// Where the others are told to dial.
    pub links_advertise: Option<SocketAddr>,
    /// `HOST:GOSSIP-PORT` of others.
    pub seeds: Vec<String>,
    /// What the others are told beside its name.
    pub tags: Tags,
    /// Packets of gossip that wait to be handled.
    pub queue_depth: usize,
    /// Whether it founds.
    pub bootstrap: Bootstrap,
    /// What it proves itself with.
    pub credentials: Credentials,
    /// Of a cluster that it founds.
    pub timeouts: Timeouts,
    /// While it leads, a member that has been dead for so long is removed; `None`: never.
    pub forget_node: Option<Duration>,
    /// While it leads, sessions of a member that has been silent for so long may begin anew elsewhere.
    pub holder_timeout: Duration,
}

impl fmt::Debug for CoreSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // not the secrets
        f.debug_struct("CoreSettings")
            .field("name", &self.name)
            .field("directory", &self.directory)
            .field("gossip", &self.gossip)
            .field("links", &self.links)
            .field("seeds", &self.seeds)
            .field("bootstrap", &self.bootstrap)
            .finish_non_exhaustive()
    }
}

/// What proves to the others that a node is one of them.
#[derive(Clone)]
pub struct Credentials {
    /// Of the cluster; the first one is shown, all are accepted.
    pub secrets: Vec<String>,
    /// What is shown in place of the first secret; gossip's packets are sealed with that all the same.
    pub certificates: Option<Identity>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // not the secrets
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    fn identity(&self) -> Result<Identity, InvalidIdentity> {
        match &self.certificates {
            Some(identity) => Ok(identity.clone()),
            None => Identity::of_secrets(&self.secrets),
        }
    }
}

/// All rows of this node at one moment.
#[derive(Clone, Debug, Default)]
pub struct OwnRows {
    /// Persistent sessions that it holds, with their users and expiry intervals (s).
    pub sessions: Vec<(CompactString, Option<CompactString>, u32)>,
    /// Routes and wills.
    pub deltas: Vec<Delta>,
}

/// What the broker is told; on the cluster's thread, so it must not wait.
#[derive(Debug)]
#[non_exhaustive]
pub enum CoreEvent {
    /// The tables changed.
    Applied(Applied),
    /// The tables may be trusted until then (ns of `CLOCK_BOOTTIME`), or until this start is over. Not before all rows are said.
    Lease(u64),
    /// A start of this node begins, and its rows are said.
    Begun {
        /// Which.
        boot: Boot,
        /// Sessions that its store may have and that are over here: by which entry, and why.
        ended: Vec<(CompactString, u64, Fate)>,
    },
    /// All of its rows are in the tables.
    Said(Boot),
    /// What was pushed up to this ticket is in the tables of every member that may trust its own, or was superseded.
    Settled(u64),
    /// This node is none of the cluster any more, or never will be; why.
    Out(String),
    /// Whether clients are sent away, and where to.
    Directions(Directions),
}

/// The cluster's thread cannot begin.
#[derive(Debug)]
pub struct CoreError(String);

impl fmt::Display for CoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for CoreError {}

/// A member, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its row.
    pub row: NodeRow,
    /// It has a vote in raft.
    pub votes: bool,
    /// Where it gossips, while it is seen.
    pub gossip: Option<SocketAddr>,
    /// Where its links are, while it is seen.
    pub links: Option<SocketAddr>,
    /// This node has a link to it.
    pub is_linked: bool,
    /// What its operator calls it beside its name, while it is seen.
    pub tags: Tags,
}

/// The cluster, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoreStatus {
    /// This node.
    pub node: NodeId,
    /// Its cluster, once there is one.
    pub cluster: Option<NonZeroU64>,
    /// Who leads.
    pub leader: Option<NodeId>,
    /// All members.
    pub members: Vec<MemberStatus>,
    /// The last entry that was applied here.
    pub applied: u64,
    /// The lease (ns of `CLOCK_BOOTTIME`).
    pub lease_until_ns: Option<u64>,
}

impl MemberStatus {
    /// What has become of its last start, in a word.
    #[must_use]
    pub const fn state(&self) -> &'static str {
        match (self.row.is_dead, self.row.is_live) {
            (true, _) => "dead",
            (false, true) => "alive",
            // its rows are not there yet
            (false, false) => "joining",
        }
    }
}

impl CoreStatus {
    /// The name of who leads.
    #[must_use]
    pub fn leader_name(&self) -> Option<&str> {
        let leader = self.leader?;
        let mut members = self.members.iter();
        let found = members.find(|member| member.row.node == leader)?;
        Some(&found.row.name)
    }

    /// What a member is in raft, in a word.
    #[must_use]
    pub fn role_of(&self, member: &MemberStatus) -> &'static str {
        if self.leader == Some(member.row.node) {
            "leader"
        } else if member.votes {
            "follower"
        } else {
            "learner"
        }
    }

    /// Voters that this node reaches, itself among them, and how many there are: more than half have to reach each other.
    #[must_use]
    pub fn voters_reached(&self) -> (usize, usize) {
        let voters = self.members.iter().filter(|member| member.votes);
        let is_reached = |member: &&MemberStatus| member.is_linked || member.row.node == self.node;
        (voters.clone().filter(is_reached).count(), voters.count())
    }

    /// The tables may be trusted now; reads the clock.
    #[must_use]
    pub fn is_current(&self) -> bool {
        let now_ns = boottime_ns();
        self.lease_until_ns
            .is_some_and(|until_ns| until_ns > now_ns)
    }
}

type OnEvent = Box<dyn FnMut(CoreEvent) + Send>;
type Provide = Box<dyn FnMut() -> OwnRows + Send>;

/// A node that gossip has shown.
#[derive(Clone, Debug)]
struct Seen {
    name: CompactString,
    card: Card,
    gossip: SocketAddr,
    is_alive: bool,
}

struct Shared {
    settings: CoreSettings,
    me: NodeId,
    raft: RaftNode,
    batcher: Batcher,
    peers: Arc<Peers>,
    greeting: Greeting,
    heard: Heard,
    tally: Tally,
    statistics: Statistics,
    /// Who answers what peers ask about hand-overs.
    hand_overs: OnceLock<Weak<HandOvers>>,
    reception: watch::Sender<Reception>,
    seen: Mutex<BTreeMap<NodeId, Seen>>,
    lease: Arc<Mutex<Lease>>,
    on_event: Arc<Mutex<OnEvent>>,
    carrier: Arc<dyn Carrier>,
    /// It is to be none of the cluster any more: it does not keep its own vote.
    leaves: AtomicBool,
    /// Raft has applied the entries up to this index,
    applied: watch::Receiver<u64>,
    /// and all shards those up to this one.
    shards_applied: watch::Sender<u64>,
    /// About what the deltas take that nobody has begun to say.
    unsaid_bytes: AtomicUsize,
}

/// Deltas, with the ticket of the last of them.
type Pushed = (u64, Vec<Delta>);

/// Puts the broker's questions to the cluster, from any thread.
#[derive(Clone)]
pub struct Proposer {
    pushed: mpsc::UnboundedSender<Pushed>,
    /// Deltas so far.
    tickets: Arc<Mutex<u64>>,
    shared: Arc<Shared>,
    runtime: Handle,
}

impl fmt::Debug for Proposer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proposer").finish_non_exhaustive()
    }
}

impl Proposer {
    /// Rows of this node changed: they are said in this order. The ticket of the last of them, see
    /// [`CoreEvent::Settled`].
    pub fn push(&self, deltas: Vec<Delta>) -> u64 {
        // tickets are in the order of what is sent
        let mut tickets = lock(&self.tickets);
        *tickets += deltas.len() as u64;
        let unsaid_bytes = &self.shared.unsaid_bytes;
        unsaid_bytes.fetch_add(held_bytes(&deltas), Ordering::Relaxed);
        // nobody listens once it stops
        let _ = self.pushed.send((*tickets, deltas));
        *tickets
    }

    /// So much waits to be said that nobody is to be let in who would add to it: the cluster has not taken anything for long.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.shared.unsaid_bytes.load(Ordering::Relaxed) > UNSAID_BYTES_MAX
    }

    /// All shards have applied the entries up to an index.
    pub fn applied(&self, index: u64) {
        self.shared.shards_applied.send_if_modified(|applied| {
            let is_later = index > *applied;
            *applied = index.max(*applied);
            is_later
        });
    }

    /// Proposes an entry, on the runtime that this is called on.
    ///
    /// # Errors
    /// When it is not agreed on within `limit`: it still may be.
    pub async fn propose(&self, entry: &Entry, limit: Duration) -> Result<Agreed, RaftFailure> {
        self.shared.raft.propose(entry, limit).await
    }

    /// Proposes an entry in one of this node's next batches. It may wait `queued_max` for its turn, and `in_flight_max` from
    /// then on for its answer.
    ///
    /// # Errors
    /// When either time is over. The error says whether the entry may still be applied.
    pub async fn propose_batched(
        &self,
        entry: ClientEntry,
        queued_max: Duration,
        in_flight_max: Duration,
    ) -> Result<Agreed, BatchError> {
        let batcher = &self.shared.batcher;
        batcher.propose(entry, queued_max, in_flight_max).await
    }

    /// The protocol level that every member speaks, as far as this node has applied the log.
    #[must_use]
    pub fn protocol_level(&self) -> ProtocolLevel {
        self.shared.raft.look(Machine::protocol_level)
    }

    /// This node.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.shared.me
    }

    /// Whom a client id belongs to, and up to which entry that is known.
    #[must_use]
    pub fn client(&self, client_id: &str) -> (Option<ClientRow>, u64) {
        let look = |tables: &Machine| (tables.client(client_id).cloned(), tables.applied());
        self.shared.raft.look(look)
    }

    /// Something of the tables.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&Machine) -> T) -> T {
        self.shared.raft.look(look)
    }

    /// Waits until something holds of the tables, or raft has ended.
    pub(crate) async fn await_tables(&self, holds: impl Fn(&Machine) -> bool) {
        self.shared
            .await_tables(|tables| holds(tables).then_some(()))
            .await;
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.shared.peers
    }

    /// From now on peers are answered about hand-overs.
    pub(crate) fn answer_with(&self, hand_overs: &Arc<HandOvers>) {
        let _ = self.shared.hand_overs.set(Arc::downgrade(hand_overs));
    }

    /// Whether the tables say that a client id is banned.
    #[must_use]
    pub fn is_banned(&self, client_id: &str) -> bool {
        self.shared.raft.look(|tables| tables.is_banned(client_id))
    }

    /// Waits until this node has applied an entry. False: it never will.
    pub async fn applied_here(&self, index: u64) -> bool {
        let mut applied = self.shared.applied.clone();
        applied.wait_for(|applied| *applied >= index).await.is_ok()
    }

    /// Sessions that only this node's store has: they are lost with it.
    #[must_use]
    pub fn sessions_held_by(&self, node: NodeId) -> usize {
        self.shared.sessions_held_by(node)
    }

    /// Makes a node no member any more: all its rows go. It is not asked. False: it has started again since `boot`.
    ///
    /// # Errors
    /// When that is not agreed on in time: it still may be.
    pub async fn remove_node(&self, node: NodeId, boot: Option<Boot>) -> Result<bool, RaftFailure> {
        let removed = Entry::NodeRemoved { node, boot };
        let agreed = self.shared.raft.propose(&removed, TRY_MAX).await?;
        // who asks for the members next does not see it any more
        self.applied_here(agreed.index).await;
        Ok(agreed.answer == Answer::Done)
    }

    /// Clients that are connected to any node.
    #[must_use]
    pub fn clients_connected(&self) -> usize {
        self.shared.raft.look(Machine::clients_connected)
    }

    /// Runs something on the cluster's thread, which ends with it. It must not wait for anything but futures.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.runtime.spawn(task).abort_handle()
    }

    /// The cluster, as this node sees it now.
    #[must_use]
    pub fn status(&self) -> CoreStatus {
        self.shared.status()
    }

    /// What keeps this node from its cluster, and what helps; `None`: somebody leads it.
    #[must_use]
    pub fn obstacle(&self) -> Option<&'static str> {
        self.shared.obstacle()
    }

    /// What is counted of it.
    #[must_use]
    pub fn numbers(&self) -> CoreNumbers {
        self.shared.numbers()
    }

    /// Peers that ask for this node's statistics from now on. For one taker only: to others nobody comes.
    #[must_use]
    pub fn statistics_asked(&self) -> mpsc::Receiver<StatisticsAsked> {
        self.shared.statistics.asked()
    }

    /// A peer's statistics, as its broker gives them.
    ///
    /// # Errors
    /// When there is no link to it, or it does not answer within `limit`.
    pub async fn statistics_of(&self, peer: NodeId, limit: Duration) -> Result<Vec<u8>, AskError> {
        links::ask_statistics(&self.shared.peers, peer, limit).await
    }
}

/// What shows this node's credentials to others; gone with the thread.
struct Ends {
    endpoint: Weak<Endpoint>,
    gossip: Weak<dyn Presence>,
}

impl fmt::Debug for Ends {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ends").finish_non_exhaustive()
    }
}

/// What becomes of a node's membership when it stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Farewell {
    /// It comes back.
    Stays,
    /// It goes for good, if the others agree within this time, and if no session is lost with it. Otherwise it stays, and the
    /// log says why.
    Leaves(Duration),
}

/// The cluster's thread of a node.
#[derive(Debug)]
pub struct Core {
    proposer: Proposer,
    ends: Ends,
    stop: oneshot::Sender<Farewell>,
    thread: JoinHandle<()>,
}

impl Core {
    /// Begins; the sockets are bound and raft has read its log when it returns. `rows` is asked for all rows of this node
    /// at the beginning of each of its starts, on the cluster's thread; `carrier` has what the links carry beside raft.
    ///
    /// # Errors
    /// When an address or the directory cannot be used.
    pub fn start(
        settings: CoreSettings,
        rows: impl FnMut() -> OwnRows + Send + 'static,
        on_event: impl FnMut(CoreEvent) + Send + 'static,
        carrier: Arc<dyn Carrier>,
    ) -> Result<Self, CoreError> {
        Self::start_with(settings, RaftTiming::default(), rows, on_event, carrier)
    }

    /// As [`Self::start`], with other timers for raft than the default.
    ///
    /// # Errors
    /// When an address or the directory cannot be used.
    pub fn start_with(
        settings: CoreSettings,
        timing: RaftTiming,
        rows: impl FnMut() -> OwnRows + Send + 'static,
        on_event: impl FnMut(CoreEvent) + Send + 'static,
        carrier: Arc<dyn Carrier>,
    ) -> Result<Self, CoreError> {
        let (begun, beginning) = std_mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .max_blocking_threads(4)
                .build();
            match runtime {
                Ok(runtime) => {
                    runtime.block_on(async {
                        match begin(settings, rows, on_event, carrier, &Real(timing)).await {
                            Ok(node) => {
                                let ends = node.ends();
                                if begun.send(Ok((node.proposer(), ends))).is_ok() {
                                    node.run(stopped).await;
                                }
                            }
                            Err(error) => drop(begun.send(Err(error))),
                        }
                    });
                    // what waits for a disk or a name is not waited for
                    runtime.shutdown_background();
                }
                Err(error) => {
                    let _ = begun.send(Err(CoreError(format!(
                        "the cluster's thread cannot begin: {error}"
                    ))));
                }
            }
        };
        let thread = std::thread::Builder::new()
            .name("cluster".to_owned())
            .spawn(run)
            .map_err(|error| CoreError(format!("no thread for the cluster: {error}")))?;
        match beginning.recv() {
            Ok(Ok((proposer, ends))) => Ok(Self {
                proposer,
                ends,
                stop,
                thread,
            }),
            Ok(Err(error)) => {
                // with it goes what it has opened
                let _ = thread.join();
                Err(error)
            }
            Err(_) => Err(CoreError(
                "the cluster's thread ended at its start".to_owned(),
            )),
        }
    }

    /// Puts questions to it.
    #[must_use]
    pub fn proposer(&self) -> Proposer {
        self.proposer.clone()
    }

    /// Shows other credentials from now on; links that are there stay. Takes 100 ms of a core for each secret.
    ///
    /// # Errors
    /// When they cannot be used: the former ones hold.
    pub fn change_credentials(&self, credentials: &Credentials) -> Result<(), CoreError> {
        let failed = |error: InvalidIdentity| CoreError(error.to_string());
        let identity = credentials.identity().map_err(failed)?;
        if let Some(gossip) = self.ends.gossip.upgrade() {
            let changed = gossip.change_seal(&identity, &credentials.secrets);
            changed.map_err(failed)?;
        }
        if let Some(endpoint) = self.ends.endpoint.upgrade() {
            endpoint.set_identity(&identity);
        }
        Ok(())
    }

    /// Tells the others that this start is over, or that the node goes for good, and ends.
    pub fn stop(self, farewell: Farewell) {
        // it has ended already, or ends now
        let _ = self.stop.send(farewell);
        if let Err(panic) = self.thread.join() {
            std::panic::resume_unwind(panic);
        }
    }
}

/// A node's part in its cluster: what a start has bound and opened.
pub struct Opened {
    shared: Arc<Shared>,
    endpoint: Arc<Endpoint>,
    gossip: Arc<dyn Presence>,
    events: mpsc::Receiver<Event>,
    birth: Birth,
    died: watch::Receiver<Boot>,
    strangers: Strangers,
    provide: Provide,
    pushed: mpsc::UnboundedSender<Pushed>,
    deltas: mpsc::UnboundedReceiver<Pushed>,
    tickets: Arc<Mutex<u64>>,
}

impl fmt::Debug for Opened {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opened").finish_non_exhaustive()
    }
}

/// Binds and opens what a node needs for its cluster, on the runtime that this is called on; [`Core::start`] does it on a
/// thread of its own, and says what the rest is.
///
/// # Errors
/// When an address or the directory cannot be used.
pub async fn begin(
    settings: CoreSettings,
    rows: impl FnMut() -> OwnRows + Send + 'static,
    on_event: impl FnMut(CoreEvent) + Send + 'static,
    carrier: Arc<dyn Carrier>,
    surroundings: &dyn Surroundings,
) -> Result<Opened, CoreError> {
    let on_event: OnEvent = Box::new(on_event);
    let failed = |error: &dyn fmt::Display| CoreError(error.to_string());
    recovery::resume(&settings.directory).map_err(|error| failed(&error))?;
    let birth = Birth::begin(&settings.directory).map_err(|error| failed(&error))?;
    let me = birth.node;
    let identity = settings.credentials.identity();
    let identity = identity.map_err(|error| failed(&error))?;
    let identity = identity.of_node(me.0.get());
    let endpoint = surroundings.endpoint(&settings, &identity)?;
    let peers = Arc::new(Peers::default());
    let on_event = Arc::new(Mutex::new(on_event));
    let (set_applied, applied) = watch::channel(0);
    let (set_died, died) = watch::channel(Boot(0));
    let lease = Arc::new(Mutex::new(Lease::new(settings.timeouts.lease)));
    let (tell, own_lease) = (on_event.clone(), lease.clone());
    let on_applied = move |applied: Applied| {
        for output in &applied.outputs {
            if let Output::Died { boot } = output {
                lock(&own_lease).handle_over();
                set_died.send_replace(*boot);
            }
        }
        let index = applied.index;
        lock(&tell)(CoreEvent::Applied(applied));
        set_applied.send_replace(index);
    };
    log::info!(directory:% = settings.directory.display(); "setup raft");
    let raft = surroundings
        .raft(me, &settings.directory, peers.clone(), Box::new(on_applied))
        .await?;
    let cluster = raft.look(|tables| tables.cluster()).or(birth.cluster);
    let bound = endpoint.address().map_err(|error| failed(&error))?;
    let card = Card {
        cluster,
        node: me,
        boot: birth.boot,
        links: links_place(&settings, bound),
        founds: cluster.is_none() && settings.bootstrap != Bootstrap::No,
        leaves: false,
        tags: settings.tags.clone(),
    };
    let links = card.links;
    let strangers = Strangers::default();
    let callers = strangers.clone();
    let gossiping = surroundings.gossip(GossipSettings {
        name: settings.name.clone(),
        bind: settings.gossip,
        advertise: settings.gossip_advertise,
        card,
        identity,
        secrets: settings.credentials.secrets.clone(),
        on_stranger: Arc::new(move |from, error| {
            if callers.are_news(from, Door::Gossip, Instant::now()) {
                log::warn!(address:% = from, error:% = error; "gossip refused a caller: it does not prove that it knows the cluster's secret");
            }
        }),
        queue_depth: settings.queue_depth,
    });
    let (gossip, events) = gossiping.await?;
    log::info!(node = settings.name.as_str(), gossip:% = gossip.address(), links:% = links; "local member");
    let greeting = Greeting::new(Hello {
        node: me,
        name: settings.name.clone(),
        cluster,
        links,
        level: ProtocolLevel::SUPPORTED,
    });
    let shared = Arc::new(Shared {
        settings,
        me,
        batcher: Batcher::new(raft.clone()),
        raft,
        peers,
        greeting,
        heard: Heard::default(),
        tally: Tally::default(),
        statistics: Statistics::default(),
        hand_overs: OnceLock::new(),
        reception: watch::Sender::default(),
        seen: Mutex::default(),
        lease,
        on_event,
        carrier,
        leaves: AtomicBool::new(false),
        applied,
        shards_applied: watch::Sender::new(0),
        unsaid_bytes: AtomicUsize::new(0),
    });
    log::info!("cluster node created");
    let (pushed, deltas) = mpsc::unbounded_channel();
    Ok(Opened {
        shared,
        endpoint: Arc::new(endpoint),
        gossip,
        events,
        birth,
        died,
        strangers,
        provide: Box::new(rows),
        pushed,
        deltas,
        tickets: Arc::default(),
    })
}

/// Where others are told to dial: an address that names no interface is of no use to them.
fn links_place(settings: &CoreSettings, bound: SocketAddr) -> SocketAddr {
    match settings.links_advertise {
        Some(address) => address,
        None if bound.ip().is_unspecified() => {
            let gossip = settings.gossip_advertise.unwrap_or(settings.gossip);
            SocketAddr::new(gossip.ip(), bound.port())
        }
        None => bound,
    }
}

impl Opened {
    /// Puts questions to it.
    #[must_use]
    pub fn proposer(&self) -> Proposer {
        Proposer {
            pushed: self.pushed.clone(),
            tickets: self.tickets.clone(),
            shared: self.shared.clone(),
            runtime: Handle::current(),
        }
    }

    fn ends(&self) -> Ends {
        Ends {
            endpoint: Arc::downgrade(&self.endpoint),
            gossip: Arc::downgrade(&self.gossip),
        }
    }

    /// Takes part until it is told to stop, and takes leave.
    pub async fn run(self, stopped: oneshot::Receiver<Farewell>) {
        let Self {
            shared,
            endpoint,
            gossip,
            events,
            birth,
            died,
            strangers,
            provide,
            pushed,
            deltas,
            tickets,
        } = self;
        // who has more to say has a proposer
        drop(pushed);
        let birth = Arc::new(Mutex::new(birth));
        let (settling, to_settle) = watch::channel::<Option<ToSettle>>(None);
        let mut said = to_settle.clone();
        let (calling, called) = mpsc::channel(CALLED_MAX);
        let mut tasks = JoinSet::new();
        tasks.spawn(links::accept(
            endpoint.clone(),
            shared.greeting.clone(),
            Answering {
                raft: shared.raft.clone(),
                applied: shared.shards_applied.subscribe(),
                heard: shared.heard.clone(),
                carrier: shared.carrier.clone(),
                statistics: shared.statistics.clone(),
                shared: shared.clone(),
                strangers,
            },
            calling,
        ));
        tasks.spawn(shared.clone().hear(events, called, endpoint.clone()));
        tasks.spawn(shared.clone().tend(gossip.clone()));
        tasks.spawn(shared.clone().remember());
        tasks.spawn(shared.clone().keep_directing());
        tasks.spawn(shared.clone().tell_cluster(gossip.clone(), birth.clone()));
        tasks.spawn(shared.clone().watch_quorum());
        tasks.spawn(shared.clone().watch_link_health());
        let batching = shared.clone();
        tasks.spawn(async move { batching.batcher.run().await });
        tasks.spawn(shared.clone().keep_lease());
        tasks.spawn(shared.clone().follow_shards());
        tasks.spawn(shared.clone().lead());
        tasks.spawn(shared.clone().settle(to_settle));
        let rows = Saying {
            shared: shared.clone(),
            birth: birth.clone(),
            died,
            deltas,
            taken: 0,
            answers: Vec::new(),
            settling,
            provide: Mutex::new(provide),
            gossip: gossip.clone(),
        };
        let saying = tasks.spawn(rows.run());
        // whoever dropped it has no more use for this either
        let farewell = stopped.await.unwrap_or(Farewell::Stays);
        let is_led = || shared.is_member() && shared.raft.leader().is_some();
        if is_led() {
            // wills that were sent would be due otherwise
            sleep(LAST_WORDS).await;
            let last = *lock(&tickets);
            let is_said =
                |said: &Option<ToSettle>| said.as_ref().map_or(0, |said| said.ticket) >= last;
            let _ = timeout(GOODBYE_MAX, said.wait_for(is_said)).await;
        }
        // others need not find out by themselves; and nothing begins again because of it
        saying.abort();
        let boot = lock(&birth).boot;
        if let Farewell::Leaves(within) = farewell {
            match shared.leave(within).await {
                Ok(()) => log::info!("this node has left the cluster for good"),
                Err(cause) => log::error!("this node has not left the cluster for good: {cause}"),
            }
        }
        let over = Entry::NodeDead {
            node: shared.me,
            boot,
        };
        if is_led() {
            let _ = shared.raft.propose(&over, GOODBYE_MAX).await;
        }
        tasks.shutdown().await;
        shared.raft.stop().await;
        gossip.leave().await;
        shared.peers.clear();
        let _ = timeout(GOODBYE_MAX, endpoint.close()).await;
    }
}

impl Shared {
    fn tell(&self, event: CoreEvent) {
        lock(&self.on_event)(event);
    }

    /// Out of the tables, which the others have to agree to `within` that time, and out of raft.
    async fn leave(&self, within: Duration) -> Result<(), String> {
        let sessions = self.sessions_held_by(self.me);
        if sessions > 0 {
            return Err(format!(
                "{sessions} sessions are in its store only; they are given up with DELETE /api/v1/node/{}?force=true at another node",
                self.settings.name
            ));
        }
        let is_other = |node: &NodeId| *node != self.me;
        if !self
            .raft
            .look(|tables| tables.nodes().any(|row| is_other(&row.node)))
        {
            return Err("there is no other one".to_owned());
        }
        let agreed = timeout(within, self.propose_removal()).await;
        agreed.map_err(|_| "it stays a member: the others did not agree in time")??;
        // as long as it counts as a voter the others may need its vote
        let out = async {
            while !self.was_removed().await {
                sleep(RETRY).await;
            }
        };
        timeout(LEAVE_MAX, out).await.map_err(|_| {
            "it is no member any more, and still has a vote that the others may need: start it again, and let it leave once more".to_owned()
        })
    }

    async fn propose_removal(&self) -> Result<(), String> {
        // somebody has to agree without it
        let is_other = |node: &NodeId| *node != self.me;
        while !self.raft.members().0.iter().any(is_other) {
            sleep(RETRY).await;
        }
        self.leaves.store(true, Ordering::Relaxed);
        loop {
            let row = self.raft.look(|tables| tables.node(self.me));
            let removed = Entry::NodeRemoved {
                node: self.me,
                boot: row.and_then(|row| row.boot),
            };
            match self.raft.propose(&removed, TRY_MAX).await {
                // the row of a start that has just begun was not known here
                Ok(agreed) if matches!(agreed.answer, Answer::Refused(_)) => sleep(RETRY).await,
                Ok(_) => return Ok(()),
                Err(RaftFailure::NoLeader) => {}
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    fn removed(&self) -> String {
        let directory = self.settings.directory.display();
        format!(
            "this node was removed from the cluster; remove its raft directory {directory} to let it join as a new one"
        )
    }

    /// Over when raft has ended on this node: why, and what is to be done.
    async fn raft_ended(&self) -> String {
        // nothing is applied any more
        let _ = self.applied.clone().wait_for(|_| false).await;
        let cause = self.raft.cause_of_end().await;
        let directory = self.settings.directory.display();
        format!(
            "raft has ended: {cause}; mend that, and start this node again; its raft directory is {directory}"
        )
    }

    /// Over when this node was removed while it was cut off: nobody tells it then, since nobody leads it any more.
    async fn await_removal(&self) {
        loop {
            sleep(ASK_WHETHER_MEMBER).await;
            let until_ns = lock(&self.lease).until_ns();
            let has_lease = until_ns.is_some_and(|until_ns| boottime_ns() < until_ns);
            if !has_lease && !self.is_new() && self.was_removed().await {
                return;
            }
        }
    }

    /// Some member says that this node is none, as of now.
    async fn was_removed(&self) -> bool {
        let seen: Vec<NodeId> = lock(&self.seen)
            .iter()
            .filter(|(_, seen)| seen.is_alive)
            .map(|(node, _)| *node)
            .collect();
        let asking = seen
            .into_iter()
            .map(|node| links::ask_membership(&self.peers, node));
        join_all(asking).await.contains(&Some(false))
    }

    fn sessions_held_by(&self, node: NodeId) -> usize {
        self.raft.look(|tables| tables.sessions_held_by(node))
    }

    fn is_member(&self) -> bool {
        self.raft.look(|tables| tables.node(self.me).is_some())
    }

    /// Something that the tables do not have from the beginning; `None`: raft has ended.
    async fn await_tables<T>(&self, look: impl Fn(&Machine) -> Option<T>) -> Option<T> {
        let mut applied = self.applied.clone();
        loop {
            if let Some(found) = self.raft.look(&look) {
                return Some(found);
            }
            applied.changed().await.ok()?;
        }
    }

    fn status(&self) -> CoreStatus {
        let (voters, _) = self.raft.members();
        let (cluster, applied, rows) = self.raft.look(|tables| {
            let rows: Vec<NodeRow> = tables.nodes().collect();
            (tables.cluster(), tables.applied(), rows)
        });
        let seen = lock(&self.seen);
        let members = rows.into_iter().map(|row| {
            let alive = seen.get(&row.node).filter(|seen| seen.is_alive);
            let settings = Some(&self.settings).filter(|_| row.node == self.me);
            let own_gossip = settings.map(|of| of.gossip_advertise.unwrap_or(of.gossip));
            let own_links = settings.map(|of| of.links_advertise.unwrap_or(of.links));
            let own_tags = settings.map(|of| of.tags.clone());
            let tags = own_tags.or_else(|| alive.map(|seen| seen.card.tags.clone()));
            MemberStatus {
                votes: voters.contains(&row.node),
                gossip: own_gossip.or_else(|| alive.map(|seen| seen.gossip)),
                links: own_links.or_else(|| alive.map(|seen| seen.card.links)),
                is_linked: self.peers.link(row.node).is_some(),
                tags: tags.unwrap_or_default(),
                row,
            }
        });
        CoreStatus {
            node: self.me,
            cluster,
            leader: self.raft.leader(),
            members: members.collect(),
            applied,
            lease_until_ns: lock(&self.lease).until_ns(),
        }
    }

    /// What gossip brings: whoever is there has a link. So has who dials this node: gossip believes a new address only some
    /// time after the death at the former one, and until then a leader could be one that nobody reaches. Who is silent is dialled
    /// on as long as it is a member.
    async fn hear(
        self: Arc<Self>,
        mut events: mpsc::Receiver<Event>,
        mut called: mpsc::Receiver<links::Called>,
        endpoint: Arc<Endpoint>,
    ) {
        let mut dialling = Dialling::new(Dialler {
            endpoint,
            greeting: self.greeting.clone(),
            peers: self.peers.clone(),
            heard: self.heard.clone(),
            tally: self.tally.clone(),
            raft: self.raft.clone(),
            carrier: self.carrier.clone(),
        });
        let began = Instant::now();
        let mut looks = interval(TEND_PERIOD);
        // who did not know the secret an hour ago may be of another cluster now: that is news
        let refused = Strangers::default();
        loop {
            let event = tokio::select! {
                event = events.recv() => event,
                Some((node, links)) = called.recv() => {
                    self.heard.set(node, Instant::now());
                    dialling.called(node, links);
                    continue;
                }
                _ = looks.tick() => {
                    if let Some(members) = self.members() {
                        let (now, dead_node) = (Instant::now(), self.settings.timeouts.dead_node);
                        let is_there = |node: NodeId| {
                            members.contains(&node) || self.silence(node, began, now) < dead_node
                        };
                        dialling.retain(is_there);
                        self.carrier.retain(&is_there);
                    }
                    continue;
                }
            };
            let Some(event) = event else { return };
            match event {
                Event::Seen {
                    name,
                    address,
                    card,
                } => {
                    let (node, links) = (card.node, card.links);
                    let seen = Seen {
                        name: name.clone(),
                        card,
                        gossip: address,
                        is_alive: true,
                    };
                    let former = self.replaced(&name, node);
                    for node in former {
                        dialling.forget(node);
                    }
                    let before = lock(&self.seen).insert(node, seen);
                    if !before.is_some_and(|before| before.is_alive) {
                        log::info!(node = name.as_str(), address:% = address; "notify join");
                    }
                    self.heard.set(node, Instant::now());
                    dialling.dial(node, links);
                }
                // its link goes on by itself: it may be that only gossip does not reach it
                Event::Gone { name, card } => {
                    log::info!(node = name.as_str(), on_purpose = card.leaves; "notify leave");
                    if let Some(seen) = lock(&self.seen).get_mut(&card.node) {
                        seen.is_alive = false;
                    }
                    if card.leaves {
                        dialling.forget(card.node);
                    }
                }
                Event::Namesake { name, known, other } => {
                    log::warn!(node = name.as_str(), address:% = known, other:% = other; "two nodes have one name");
                    // a member that is back at another address is its own namesake for a while
                    if name == self.settings.name && self.is_new() {
                        self.tell(CoreEvent::Out(format!(
                            "another node is named {name}, at {other}; give this one another --node-name"
                        )));
                    }
                }
                Event::Refused {
                    name,
                    address,
                    cause,
                } => {
                    if refused.are_news(address, Door::Gossip, Instant::now()) {
                        log::warn!(node = name.as_str(), address:% = address, cause = cause; "gossip refused a node");
                    }
                }
            }
        }
    }

    /// Nodes that had this name before `node` has it: a raft directory was lost.
    fn replaced(&self, name: &CompactString, node: NodeId) -> Vec<NodeId> {
        let mut seen = lock(&self.seen);
        let former = seen.iter_mut();
        former
            .filter(|(id, seen)| **id != node && seen.name == *name && seen.is_alive)
            .map(|(id, seen)| {
                seen.is_alive = false;
                *id
            })
            .collect()
    }

    /// Who is looked for however long it is silent; `None`: the tables do not say, since they do not have this node either.
    fn members(&self) -> Option<BTreeSet<NodeId>> {
        let rows = |tables: &Machine| tables.nodes().map(|row| row.node).collect();
        let members: BTreeSet<NodeId> = self.raft.look(rows);
        Some(members).filter(|members| members.contains(&self.me))
    }

    /// Its raft directory belongs to no cluster yet.
    fn is_new(&self) -> bool {
        let (voters, learners) = self.raft.members();
        voters.is_empty() && learners.is_empty()
    }

    /// Somebody of a cluster is there.
    fn sees_cluster(&self) -> bool {
        let is_of_cluster = |seen: &Seen| seen.is_alive && seen.card.cluster.is_some();
        lock(&self.seen).values().any(is_of_cluster)
    }

    fn obstacle(&self) -> Option<&'static str> {
        if self.raft.leader().is_some() {
            return None;
        }
        let is_lost = self.is_new() && !self.sees_cluster();
        Some(if is_lost { NO_CLUSTER } else { NO_MAJORITY })
    }

    async fn tend(self: Arc<Self>, gossip: Arc<dyn Presence>) {
        let began = Instant::now();
        let mut unjoined = Unjoined::default();
        let places = Places::read(&self.settings.directory);
        loop {
            let is_back = self.raft.leader().is_none() || began.elapsed() < BACK_WITHIN;
            let seeds = self.settings.seeds.iter().cloned();
            let known = self.known(&places, is_back);
            let wanted = seeds.chain(known).collect();
            let not_joined = gossip.join(wanted, is_back).await;
            for (place, cause) in unjoined.news(not_joined) {
                log::warn!(address = place.as_str(), cause = cause.as_str(); "a node cannot be joined, and is tried on");
            }
            sleep(TEND_PERIOD).await;
        }
    }

    /// The next start finds the members where they were seen last.
    async fn remember(self: Arc<Self>) {
        let mut places = Places::read(&self.settings.directory);
        loop {
            if self.raft.leader().is_some() && self.has_moved(&mut places) {
                let places = places.clone();
                if let Err(error) = aside(move || places.write()).await {
                    log::warn!(error:% = error; "the raft directory cannot be written: the next start needs a seed");
                }
            }
            sleep(LEAD_PERIOD).await;
        }
    }

    /// Some member is seen elsewhere than before, or for the first time.
    fn has_moved(&self, places: &mut Places) -> bool {
        let others = |tables: &Machine| {
            let others = tables.nodes().filter(|row| row.node != self.me);
            others.map(|row| row.node).collect::<BTreeSet<_>>()
        };
        let members = self.raft.look(others);
        let seen = lock(&self.seen);
        let alive = seen.iter().filter(|(_, seen)| seen.is_alive);
        places.handle_seen(alive.map(|(node, seen)| (*node, seen.gossip)), &members)
    }

    /// Where members were that nobody sees alive, and have not said goodbye; with `all` the others too.
    fn known(&self, places: &Places, all: bool) -> Vec<String> {
        let members = self.members();
        let is_member = |node: &NodeId| members.as_ref().is_none_or(|of| of.contains(node));
        let seen = lock(&self.seen);
        let silent = seen.iter().filter(|(node, seen)| {
            all && seen.is_alive || !seen.is_alive && !seen.card.leaves && is_member(node)
        });
        let unseen = places.iter();
        let unseen = unseen.filter(|(node, _)| !seen.contains_key(node) && is_member(node));
        let all = silent.map(|(_, seen)| seen.gossip);
        let all = all.chain(unseen.map(|(_, address)| address));
        all.map(|address| address.to_string()).collect()
    }

    /// Once the cluster's name is known here, the others may know it too.
    async fn tell_cluster(self: Arc<Self>, gossip: Arc<dyn Presence>, birth: Arc<Mutex<Birth>>) {
        let Some(cluster) = self.await_tables(Machine::cluster).await else {
            return;
        };
        self.greeting.set_cluster(cluster);
        if let Err(error) = aside(move || lock(&birth).set_cluster(cluster)).await {
            log::error!(error:% = error; "the raft directory cannot be written: the next start does not know its cluster");
        }
        let change = Box::new(move |card: &mut Card| card.cluster = Some(cluster));
        gossip.change_card(change).await;
    }

    async fn watch_quorum(self: Arc<Self>) {
        let mut led_by = None;
        let mut unled = Unled::new(Instant::now());
        loop {
            self.raft.check_quorum(Instant::now()).await;
            if let Some(obstacle) = unled.news(self.obstacle(), Instant::now()) {
                log::warn!(cause = obstacle; "this node waits for its cluster");
            }
            let leader = self.raft.leader();
            if leader != led_by
                && let Some(leader) = leader
            {
                let name = self.name_of(leader);
                log::info!(leader = name.as_str(); "found raft leader");
            }
            led_by = leader;
            sleep(QUORUM_PERIOD).await;
        }
    }

    fn name_of(&self, node: NodeId) -> CompactString {
        match self.raft.look(|tables| tables.node(node)) {
            Some(row) => row.name,
            None if node == self.me => self.settings.name.clone(),
            None => lock(&self.seen)
                .get(&node)
                .map(|seen| seen.name.clone())
                .unwrap_or_default(),
        }
    }

    async fn follow_shards(self: Arc<Self>) {
        let mut applied = self.shards_applied.subscribe();
        while applied.changed().await.is_ok() {
            let index = *applied.borrow_and_update();
            self.with_lease(|lease| lease.handle_applied(index));
        }
    }

    fn with_lease(&self, change: impl FnOnce(&mut Lease)) {
        let changed = {
            let mut lease = lock(&self.lease);
            let before = lease.until_ns();
            change(&mut lease);
            lease.until_ns().filter(|after| Some(*after) != before)
        };
        if let Some(until_ns) = changed {
            self.tell(CoreEvent::Lease(until_ns));
        }
    }

    async fn keep_lease(self: Arc<Self>) {
        // the cluster's own, whatever this node's settings say
        let Some(timeouts) = self.await_tables(Machine::timeouts).await else {
            return;
        };
        if timeouts != self.settings.timeouts {
            log::warn!(
                dead_node_timeout:? = timeouts.dead_node,
                lease:? = timeouts.lease;
                "the cluster was founded with other timeouts than this node's settings have; those hold"
            );
        }
        let index = *self.shards_applied.borrow();
        self.with_lease(|lease| {
            lease.set_length(timeouts.lease);
            lease.handle_applied(index);
        });
        let mut asking = JoinSet::new();
        loop {
            let now_ns = boottime_ns();
            let (question, next_ns) = {
                let mut lease = lock(&self.lease);
                (lease.poll_question(now_ns), lease.next_question_ns())
            };
            if let Some(number) = question {
                let shared = self.clone();
                asking.spawn(async move {
                    // one that takes longer is worth nothing
                    if let Ok(index) = shared.raft.confirmed_index(TRY_MAX).await {
                        shared.with_lease(|lease| lease.handle_answer(number, index));
                    }
                });
            }
            while asking.try_join_next().is_some() {}
            sleep(Duration::from_nanos(next_ns.saturating_sub(now_ns))).await;
        }
    }

    /// Tells the broker what every member knows that may trust its tables: it says so itself, or could not ask for a
    /// lease since.
    async fn settle(self: Arc<Self>, mut to_settle: watch::Receiver<Option<ToSettle>>) {
        while to_settle.changed().await.is_ok() {
            // whoever has this has what was before it
            let latest = *to_settle.borrow_and_update();
            let Some(ToSettle {
                index,
                ticket,
                agreed_at,
            }) = latest
            else {
                continue;
            };
            // whoever became a member before it is to be asked too
            let mut applied = self.applied.clone();
            if applied.wait_for(|applied| *applied >= index).await.is_err() {
                return;
            }
            let (lease, members) = self.raft.look(|tables| {
                let members = tables.nodes().filter(|row| row.is_live);
                let members: Vec<NodeId> = members.map(|row| row.node).collect();
                (tables.timeouts().map(|timeouts| timeouts.lease), members)
            });
            let lease = lease.unwrap_or(self.settings.timeouts.lease);
            let others = members.into_iter().filter(|node| *node != self.me);
            let (peers, carrier) = (&self.peers, &self.carrier);
            let asking = others.map(|node| async move {
                loop {
                    if let Some(sent) = links::ask_applied(peers, node, index).await {
                        // whoever then asks what is retained misses nothing
                        return carrier.received(node, sent).await;
                    }
                    sleep(RETRY).await;
                }
            });
            let until = agreed_at + lease.mul_f64(LEASES_TO_SETTLE);
            // by then whoever did not answer does not trust its tables any more
            let _ = timeout_at(until, join_all(asking)).await;
            let mut own = self.shards_applied.subscribe();
            if own.wait_for(|applied| *applied >= index).await.is_err() {
                return;
            }
            self.tell(CoreEvent::Settled(ticket));
        }
    }

    /// What a leader does beside raft's own: one thing at a time.
    async fn lead(self: Arc<Self>) {
        let began = Instant::now();
        let mut leads_since: Option<Instant> = None;
        let mut deaths = Deaths::default();
        loop {
            let now = Instant::now();
            deaths.handle_dead(self.dead(began, now), now);
            if self.raft.leader() == Some(self.me) {
                let since = *leads_since.get_or_insert(now);
                if let Err(cause) = self.lead_once(since, &deaths).await {
                    log::debug!(cause:% = cause; "a change of the members is tried again");
                }
            } else {
                leads_since = None;
            }
            sleep(LEAD_PERIOD).await;
        }
    }

    /// Members whose last start is over, and those that were gone before they said anything.
    fn dead(&self, began: Instant, now: Instant) -> Vec<deaths::Start> {
        let rows: Vec<NodeRow> = self.raft.look(|tables| tables.nodes().collect());
        let is_dead = |row: &NodeRow| match row.boot {
            // one that is back has no new row before it has caught up
            Some(_) => {
                row.is_dead && row.node != self.me && !self.silence(row.node, began, now).is_zero()
            }
            None => {
                row.node != self.me
                    && self.silence(row.node, began, now) >= self.settings.timeouts.dead_node
            }
        };
        let dead = rows.iter().filter(|row| is_dead(row));
        dead.map(|row| (row.node, row.boot)).collect()
    }

    async fn lead_once(&self, since: Instant, deaths: &Deaths) -> Result<(), RaftFailure> {
        // what a change stopped halfway, by whoever led then, would need two majorities for ever
        if let Some(voters) = self.raft.half_changed() {
            return self.raft.set_voters(&voters, true).await;
        }
        // tables that are not up to date show members as gone
        let index = self.raft.confirmed_index(TRY_MAX).await?;
        if *self.applied.borrow() < index {
            return Ok(());
        }
        let (rows, timeouts) = self.raft.look(|tables| {
            let rows: Vec<NodeRow> = tables.nodes().collect();
            (rows, tables.timeouts())
        });
        let timeouts = timeouts.unwrap_or(self.settings.timeouts);
        let (voters, learners) = self.raft.members();
        let is_row = |node: &NodeId| rows.iter().any(|row| row.node == *node);
        for row in &rows {
            let is_known = voters.contains(&row.node) || learners.contains(&row.node);
            if !is_known && self.can_follow(row.node) {
                log::info!(node = row.name.as_str(); "raft joining");
                return self.raft.add_learner(row.node).await;
            }
        }
        let gone: Vec<NodeId> = learners
            .iter()
            .copied()
            .filter(|node| !is_row(node))
            .collect();
        if !gone.is_empty() {
            return self.raft.remove_learners(&gone).await;
        }
        // the founder votes before it has a row
        let is_own = |node: &NodeId| *node == self.me && !self.leaves.load(Ordering::Relaxed);
        let staying: Vec<NodeId> = voters
            .iter()
            .copied()
            .filter(|node| is_row(node) || is_own(node))
            .collect();
        if staying.len() < voters.len() {
            return self.raft.set_voters(&staying, false).await;
        }
        let now = Instant::now();
        for row in &rows {
            if let Some(boot) = row.boot
                && !row.is_dead
                && row.node != self.me
                && self.silence(row.node, since, now) >= timeouts.dead_node
            {
                log::warn!(node = row.name.as_str(); "a node is dead: nothing was heard of it");
                let dead = Entry::NodeDead {
                    node: row.node,
                    boot,
                };
                return self.raft.propose_as_leader(&dead, TRY_MAX).await.map(drop);
            }
        }
        // by then its lease is over, and its sessions stand still
        let holder_timeout = self
            .settings
            .holder_timeout
            .max(timeouts.lease.mul_f64(LEASES_TO_SETTLE));
        for row in &rows {
            let (node, was_down) = (row.node, self.raft.look(|tables| tables.is_down(row.node)));
            let is_down = node != self.me
                && !self.is_heard(node)
                && (was_down || self.silence(node, since, now) >= holder_timeout);
            if let Some(boot) = row.boot
                && is_down != was_down
            {
                if is_down {
                    log::warn!(node = row.name.as_str(); "a node has been silent for holder-timeout: clients of its sessions begin new ones");
                }
                let down = Entry::HolderDown {
                    node,
                    boot,
                    is_down,
                };
                return self.raft.propose_as_leader(&down, TRY_MAX).await.map(drop);
            }
        }
        if let Some(limit) = self.settings.forget_node
            && let Some((node, boot)) = deaths.longer_than(limit, now)
            && is_row(&node)
        {
            let (name, sessions) = (self.name_of(node), self.sessions_held_by(node));
            log::warn!(node = name.as_str(), sessions = sessions; "a node is removed from the cluster: it has been dead for node-forget-timeout");
            let removed = Entry::NodeRemoved { node, boot };
            let removed = self.raft.propose_as_leader(&removed, TRY_MAX);
            return removed.await.map(drop);
        }
        let (matched, last) = self.raft.progress();
        let members: Vec<Member> = rows
            .iter()
            .map(|row| Member {
                node: row.node,
                votes: voters.contains(&row.node),
                // one that has said nothing yet is not dead
                is_live: row.node == self.me
                    || self.silence(row.node, since, now) < timeouts.dead_node,
                has_caught_up: row.node == self.me
                    || self.peers.link(row.node).is_some()
                        && matched
                            .get(&row.node)
                            .is_some_and(|matched| matched + BEHIND_MAX >= last),
            })
            .collect();
        if let Some(voters) = voters::next_voters(self.me, &members) {
            let names: Vec<_> = voters.iter().map(|node| self.name_of(*node)).collect();
            log::info!(voters = names.join(", ").as_str(); "raft joined");
            let voters: Vec<NodeId> = voters.into_iter().collect();
            return self.raft.set_voters(&voters, true).await;
        }
        self.raise_protocol_level(&rows).await
    }

    /// Gossip shows a node, or its link is up.
    fn is_heard(&self, node: NodeId) -> bool {
        let is_alive = lock(&self.seen)
            .get(&node)
            .is_some_and(|seen| seen.is_alive);
        is_alive || self.peers.link(node).is_some()
    }

    /// For how long nothing was heard of a node, neither on its link nor by gossip, since this one leads.
    fn silence(&self, node: NodeId, since: Instant, now: Instant) -> Duration {
        if self.is_heard(node) {
            return Duration::ZERO;
        }
        let last = self.heard.at(node).map_or(since, |at| at.max(since));
        now.saturating_duration_since(last)
    }
}

/// What the cluster has agreed on and not every member may know yet.
#[derive(Clone, Copy, Debug)]
struct ToSettle {
    index: u64,
    /// Of the last delta that the entries up to it hold.
    ticket: u64,
    agreed_at: Instant,
}

/// Says this node's rows, as long as it is a member.
struct Saying {
    shared: Arc<Shared>,
    birth: Arc<Mutex<Birth>>,
    died: watch::Receiver<Boot>,
    deltas: mpsc::UnboundedReceiver<Pushed>,
    /// The last ticket that came.
    taken: u64,
    /// Answers to the tables that the last start may not have said.
    answers: Vec<Delta>,
    settling: watch::Sender<Option<ToSettle>>,
    /// Locked by this alone: what borrows this waits.
    provide: Mutex<Provide>,
    gossip: Arc<dyn Presence>,
}

/// Why a start of this node is over.
enum Over {
    /// The cluster thinks it dead.
    Dead,
    /// It is no member any more.
    Removed,
    /// Nobody is to say rows any more.
    Stopped,
}

impl Saying {
    async fn run(self) {
        let shared = self.shared.clone();
        let out = tokio::select! {
            biased;
            out = self.take_part() => out,
            // whatever waits for the tables would wait for ever
            cause = shared.raft_ended() => Some(cause),
            () = shared.await_removal() => Some(shared.removed()),
        };
        if let Some(cause) = out {
            shared.tell(CoreEvent::Out(cause));
        }
    }

    /// Until it is told to stop, or is none of the cluster; why.
    async fn take_part(mut self) -> Option<String> {
        if let Err(cause) = self.become_member().await {
            return Some(cause);
        }
        loop {
            match self.say().await {
                Over::Stopped => return None,
                Over::Removed => return Some(self.shared.removed()),
                Over::Dead => {
                    log::warn!("the cluster thought this node dead: it begins another start");
                    self.shared.with_lease(Lease::handle_over);
                    let birth = self.birth.clone();
                    if let Err(error) = aside(move || lock(&birth).begin_again()).await {
                        return Some(format!("the raft directory cannot be written: {error}"));
                    }
                    let boot = self.boot();
                    let change = Box::new(move |card: &mut Card| card.boot = boot);
                    self.gossip.change_card(change).await;
                }
            }
        }
    }

    fn boot(&self) -> Boot {
        lock(&self.birth).boot
    }

    /// Founds, joins, or is a member already.
    async fn become_member(&self) -> Result<(), String> {
        let shared = &self.shared;
        let mut is_founder = false;
        if shared.is_new() {
            let founds = match shared.settings.bootstrap {
                Bootstrap::Force => true,
                Bootstrap::IfNone => self.is_to_found().await,
                Bootstrap::No => false,
            };
            if founds && !shared.settings.timeouts.are_possible() {
                return Err(
                    "dead-node-timeout is shorter than three leases; raise it, or shorten the lease"
                        .to_owned(),
                );
            }
            if founds {
                shared
                    .raft
                    .found()
                    .await
                    .map_err(|error| error.to_string())?;
            }
            is_founder = founds;
        } else if shared.settings.bootstrap == Bootstrap::Force {
            let directory = shared.settings.directory.display();
            log::warn!(
                "--raft-bootstrap=force does nothing: {directory} has a node already; remove it to found anew"
            );
        }
        let (voters, learners) = shared.raft.members();
        let is_alone = is_founder || (voters == [shared.me] && learners.is_empty());
        // raft follows the rows, so one that raft knew had a row
        let was_member = !is_alone && !shared.is_new();
        if is_alone {
            // again after a crash in between: then it is refused, or was not there
            self.found().await?;
        }
        while !shared.is_member() {
            if was_member {
                // its tables are not there yet, or it was removed while it was away
                if shared.was_removed().await {
                    return Err(shared.removed());
                }
                sleep(RETRY).await;
                continue;
            }
            match self.ask_to_join().await {
                Ok(Agreed { index, answer }) => match answer {
                    Answer::Refused(Refusal::NameTaken(_)) => {
                        let name = &shared.settings.name;
                        return Err(format!(
                            "another member is named {name}; if that was this node before it lost its raft directory, wait until another node's /cluster/ms shows it dead, send that other one DELETE /api/v1/node/{name}?force=true, and start this one again; otherwise give it another --node-name"
                        ));
                    }
                    Answer::Refused(Refusal::Full) => {
                        return Err(format!(
                            "the cluster has {MEMBERS_MAX} nodes, and takes no more; remove one that is dead first"
                        ));
                    }
                    _ => {
                        // the entry is there; it comes with raft
                        let mut applied = shared.applied.clone();
                        let reached = applied.wait_for(|applied| *applied >= index);
                        let _ = timeout(TRY_MAX, reached).await;
                    }
                },
                Err(_) => sleep(RETRY).await,
            }
        }
        log::info!(node = shared.settings.name.as_str(); "this node is a member");
        Ok(())
    }

    /// No cluster is found; of several nodes that look for one to found it else, the first does.
    async fn is_to_found(&self) -> bool {
        let me = self.shared.me;
        let comes_first = |seen: &Seen| seen.is_alive && seen.card.founds && seen.card.node < me;
        while timeout(ASK_SEEDS, self.find_cluster()).await.is_err() {
            if !lock(&self.shared.seen).values().any(comes_first) {
                return true;
            }
        }
        // nobody is to wait for it
        let change = Box::new(|card: &mut Card| card.founds = false);
        self.gossip.change_card(change).await;
        false
    }

    /// Waits until somebody of a cluster is seen.
    async fn find_cluster(&self) {
        while !self.shared.sees_cluster() {
            sleep(RETRY).await;
        }
    }

    /// As the only voter.
    async fn found(&self) -> Result<(), String> {
        let shared = &self.shared;
        let cluster = birth::draw().map_err(|error| error.to_string())?;
        let founded = Entry::Founded {
            cluster,
            timeouts: shared.settings.timeouts,
        };
        loop {
            match shared.raft.propose(&founded, TRY_MAX).await {
                Ok(agreed) => {
                    if agreed.answer == Answer::Done {
                        log::info!(cluster:% = format_args!("{cluster:016x}"); "cluster founded");
                    }
                    return Ok(());
                }
                Err(_) => sleep(RETRY).await,
            }
        }
    }

    async fn ask_to_join(&self) -> Result<Agreed, RaftFailure> {
        let shared = &self.shared;
        let name = &shared.settings.name;
        if shared.raft.leader().is_some() {
            let joined = Entry::Joined {
                node: shared.me,
                name: name.clone(),
            };
            return shared.raft.propose(&joined, TRY_MAX).await;
        }
        let of_cluster: Vec<NodeId> = lock(&shared.seen)
            .iter()
            .filter(|(_, seen)| seen.is_alive && seen.card.cluster.is_some())
            .map(|(node, _)| *node)
            .collect();
        let mut answer = Err(RaftFailure::NoLeader);
        for member in of_cluster {
            answer = links::ask_to_join(&shared.peers, member, name).await;
            if answer.is_ok() {
                break;
            }
        }
        answer
    }

    /// All rows, and then what changes, until the start is over.
    async fn say(&mut self) -> Over {
        let boot = self.boot();
        if let Err(over) = self.catch_up().await {
            return over;
        }
        let me = self.shared.me;
        let ended = self.shared.raft.look(|tables| tables.ended_of(me));
        self.shared.tell(CoreEvent::Begun { boot, ended });
        // what waits is in all the rows already, but for what answers the tables
        let mut waiting = std::mem::take(&mut self.answers);
        while let Ok(pushed) = self.deltas.try_recv() {
            waiting.extend(self.take(pushed).into_iter().filter(is_answer));
        }
        let own = lock(&self.provide)();
        let mut index = 0;
        for rows in series(own) {
            match self.propose(rows).await {
                Ok(at) => index = at,
                Err(over) => {
                    self.answers = waiting;
                    return over;
                }
            }
        }
        self.agreed(index, self.taken);
        // who trusts its tables from here on has its own rows in them
        let mut applied = self.shared.shards_applied.subscribe();
        if applied.wait_for(|applied| *applied >= index).await.is_err() {
            return Over::Stopped;
        }
        if *self.died.borrow() == boot {
            self.answers = waiting;
            return Over::Dead;
        }
        self.shared.tell(CoreEvent::Said(boot));
        self.shared.with_lease(Lease::handle_said);
        let mut first = 1;
        let mut next_at = Instant::now();
        loop {
            if waiting.is_empty() {
                match self.next_deltas().await {
                    Ok(some) => waiting = some,
                    Err(over) => return over,
                }
            }
            // many clients that come and go are said together
            let mut is_urgent = waiting.iter().any(is_awaited);
            while !is_urgent
                && waiting.len() < DELTAS_MAX
                && let Ok(Some(pushed)) = timeout_at(next_at, self.deltas.recv()).await
            {
                let more = self.take(pushed);
                is_urgent = more.iter().any(is_awaited);
                waiting.extend(more);
            }
            next_at = Instant::now() + PACE;
            while waiting.len() < DELTAS_MAX
                && let Ok(pushed) = self.deltas.try_recv()
            {
                waiting.extend(self.take(pushed));
            }
            let count = fitting(&waiting);
            let deltas: Vec<Delta> = waiting.drain(..count).collect();
            let answers = || {
                deltas
                    .iter()
                    .chain(&waiting)
                    .filter(|delta| is_answer(delta))
            };
            let kept: Vec<Delta> = answers().cloned().collect();
            let rows = Rows::Deltas { first, deltas };
            match self.propose(rows).await {
                Ok(index) => self.agreed(index, self.taken - waiting.len() as u64),
                Err(over) => {
                    // the next start repeats them; what is known already does nothing
                    self.answers = kept;
                    return over;
                }
            }
            first += count as u64;
        }
    }

    fn take(&mut self, (last, deltas): Pushed) -> Vec<Delta> {
        self.taken = last;
        let unsaid_bytes = &self.shared.unsaid_bytes;
        unsaid_bytes.fetch_sub(held_bytes(&deltas), Ordering::Relaxed);
        deltas
    }

    /// Before a node says what it has, it knows what became of that meanwhile.
    async fn catch_up(&self) -> Result<(), Over> {
        let index = loop {
            match self.shared.raft.confirmed_index(TRY_MAX).await {
                Ok(index) => break index,
                Err(_) => sleep(RETRY).await,
            }
        };
        let mut applied = self.shared.shards_applied.subscribe();
        let reached = applied.wait_for(|applied| *applied >= index).await;
        reached.map(drop).map_err(|_| Over::Stopped)
    }

    fn agreed(&self, index: u64, ticket: u64) {
        self.settling.send_replace(Some(ToSettle {
            index,
            ticket,
            agreed_at: Instant::now(),
        }));
    }

    async fn next_deltas(&mut self) -> Result<Vec<Delta>, Over> {
        let boot = self.boot();
        loop {
            if *self.died.borrow_and_update() == boot {
                return Err(Over::Dead);
            }
            if !self.shared.is_member() {
                return Err(Over::Removed);
            }
            let mut applied = self.shared.applied.clone();
            applied.mark_unchanged();
            let received = {
                let next = pin!(self.deltas.recv());
                tokio::select! {
                    received = next => Some(received),
                    // they are closed when raft has ended
                    Ok(()) = self.died.changed() => None,
                    Ok(()) = applied.changed() => None,
                }
            };
            match received {
                Some(Some(pushed)) => {
                    let deltas = self.take(pushed);
                    if !deltas.is_empty() {
                        return Ok(deltas);
                    }
                }
                Some(None) => return Err(Over::Stopped),
                None => {}
            }
        }
    }

    /// The index from which on they are in the tables.
    async fn propose(&self, rows: Rows) -> Result<u64, Over> {
        let shared = &self.shared;
        let entry = Entry::Rows {
            node: shared.me,
            boot: self.boot(),
            rows,
        };
        loop {
            // it stays queued however long it waits: a second copy would be no faster
            let mut proposing = pin!(shared.raft.propose(&entry, Duration::MAX));
            let proposed = loop {
                match timeout(TRY_MAX, &mut proposing).await {
                    Ok(proposed) => break proposed,
                    Err(_) => {
                        log::warn!(cause = "the cluster has no leader, or a slow one"; "this node's rows wait")
                    }
                }
            };
            match proposed {
                Ok(Agreed { index, answer }) => match answer {
                    Answer::Refused(Refusal::NoMember) => return Err(Over::Removed),
                    Answer::Refused(refusal) => {
                        log::warn!(refusal:? = refusal; "the cluster does not take this node's rows");
                        return Err(Over::Dead);
                    }
                    Answer::Done | Answer::Claim(_) | Answer::Batch(_) => return Ok(index),
                },
                Err(error) => {
                    log::warn!(cause:% = error; "this node's rows wait");
                    sleep(RETRY).await;
                }
            }
        }
    }
}

/// A SUBACK may wait for it.
const fn is_awaited(delta: &Delta) -> bool {
    matches!(delta, Delta::Route { .. })
}

/// It answers something that the tables have told, and no row says it again.
const fn is_answer(delta: &Delta) -> bool {
    matches!(delta, Delta::Ended { .. } | Delta::WillSent { .. })
}

/// How many deltas fit into one entry; at least one.
fn fitting(deltas: &[Delta]) -> usize {
    let mut bytes = 0;
    let fits = |delta: &&Delta| {
        bytes += size(delta);
        bytes <= PART_BYTES_MAX
    };
    deltas
        .iter()
        .take(DELTAS_MAX)
        .take_while(fits)
        .count()
        .max(1)
}

/// About how many bytes a delta takes in an entry.
fn size(delta: &Delta) -> usize {
    const FIXED: usize = 24;
    FIXED
        + match delta {
            Delta::Route { filter, .. } => filter.len(),
            Delta::Connected {
                client_id, user, ..
            } => client_id.len() + user.as_ref().map_or(0, |user| user.len()),
            Delta::Will { client_id, will } => {
                client_id.len() + will.as_ref().map_or(0, |will| will.message.len())
            }
            Delta::Disconnected { client_id, .. }
            | Delta::Ended { client_id, .. }
            | Delta::WillSent { client_id, .. } => client_id.len(),
        }
}

/// About how many bytes deltas take as long as they wait.
fn held_bytes(deltas: &[Delta]) -> usize {
    size_of_val(deltas) + deltas.iter().map(size).sum::<usize>()
}

/// All rows in parts that an entry can hold; at least one part.
fn series(own: OwnRows) -> Vec<Rows> {
    let OwnRows { sessions, deltas } = own;
    let mut parts: Vec<(Vec<_>, Vec<_>)> = vec![Default::default()];
    let mut bytes = 0;
    let mut room = |parts: &mut Vec<(Vec<_>, Vec<_>)>, more: usize| {
        bytes += more;
        if bytes > PART_BYTES_MAX {
            bytes = more;
            parts.push(Default::default());
        }
    };
    for session in sessions {
        let (client_id, user, _) = &session;
        let size = client_id.len() + user.as_ref().map_or(0, |user| user.len()) + 8;
        room(&mut parts, size);
        parts.last_mut().expect("there is one").0.push(session);
    }
    for delta in deltas {
        room(&mut parts, size(&delta));
        parts.last_mut().expect("there is one").1.push(delta);
    }
    let last = parts.len() - 1;
    parts
        .into_iter()
        .enumerate()
        .map(|(part, (sessions, deltas))| Rows::Series {
            part: part as u32,
            is_last: part == last,
            sessions,
            deltas,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(length: usize) -> Delta {
        Delta::Route {
            filter: "f".repeat(length).into(),
            want: None,
        }
    }

    #[test]
    fn a_series_has_one_part_at_least_and_none_that_is_too_large() {
        let empty = Rows::Series {
            part: 0,
            is_last: true,
            sessions: Vec::new(),
            deltas: Vec::new(),
        };
        assert_eq!(series(OwnRows::default()), [empty]);
        let own = OwnRows {
            sessions: vec![("c".into(), None, 1)],
            deltas: (0..100).map(|_| route(6_000)).collect(),
        };
        let parts = series(own);
        let mut counts = Vec::new();
        for (at, rows) in parts.iter().enumerate() {
            let Rows::Series {
                part,
                is_last,
                sessions,
                deltas,
            } = rows
            else {
                panic!("{rows:?}")
            };
            assert_eq!((*part as usize, *is_last), (at, at + 1 == parts.len()));
            assert_eq!(sessions.len(), usize::from(at == 0));
            assert!(deltas.iter().map(size).sum::<usize>() <= PART_BYTES_MAX);
            counts.push(deltas.len());
        }
        assert_eq!(counts, [10; 10]);
    }

    #[test]
    fn an_entry_takes_as_many_deltas_as_fit_and_one_at_least() {
        assert_eq!(fitting(&vec![route(10); 5000]), DELTAS_MAX);
        assert_eq!(fitting(&vec![route(6_000); 100]), 10);
        assert_eq!(fitting(&[route(2 << 20), route(1)]), 1);
    }
}
