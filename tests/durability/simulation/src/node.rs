// SPDX-License-Identifier: Apache-2.0
//! A simulated node: what outlives its processes, and the clock that they run on.

use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use corqtt_cluster::{NodeId, Proposer};
use corqtt_port::doubles::Dice;
use corqtt_port::kernel::simulated::{self, Clocks};
use corqtt_port::simulation;
use corqtt_settings::{Limit, ListenerSettings, ListenerSocket, StorageWay};
use corqtt_shards::outputs::{Layout, OutputKind};
use corqtt_shards::{Census, GroupSettings, QueueFull};
use corqtt_store::simulated::{Disk, Disks};

use super::consensus::Reach;
use super::disk::Crash;
use super::drive::{Drive, STORAGE_PATH};
use super::loading::Loading;
use super::process::{Backing, Process, Start, core_settings};
use super::surroundings::{Shared, SimulatedSurroundings, TENANTS};

/// Simulated clocks start far in the future, so that the kernel timers that a shard sets never fire.
const BEGAN_NS: u64 = 1 << 60;
const WALL_NS: u64 = 1_766_000_000 * 1_000_000_000;

/// A node, with the state that outlives its processes.
pub(super) struct Node {
    pub(super) number: usize,
    pub(super) id: NodeId,
    directory: PathBuf,
    shared: Shared,
    dice: Dice,
    /// Nanoseconds on the node's clock per millisecond of simulated time.
    rate_ns: u64,
    /// How far the node's wall clock is ahead.
    pub(super) ahead_ns: u64,
    /// The node is paused until this time.
    pub(super) stopped_until_ms: u64,
    /// The last time at which the node had no valid lease.
    pub(super) cut_off_ms: u64,
    process: Option<Process>,
    /// The first phase of a slow start, which [`Self::start`] ends.
    loading: Option<Loading>,
    /// When the process began (simulated ms).
    began_ms: u64,
    /// With neither this nor `drive`, sessions end with the process.
    disk: Option<Disk>,
    /// All nodes' disks, if nodes can adopt each other's stores.
    disks: Option<Arc<Disks>>,
    /// The files of a replicated store.
    pub(super) drive: Option<Drive>,
    /// The pages of stored queues that earlier processes have read.
    pages_read: usize,
    founds: bool,
    /// The node is never started again.
    pub(super) is_lost: bool,
    /// Until when its streams to peers are delayed; `None` if they never are.
    pub(super) delayed_until_ms: Option<u64>,
    /// The number of processes that the node has had.
    pub(super) starts: u64,
}

/// Empties a Raft directory, and gives its node a random id.
fn make_directory(directory: &Path, dice: &mut Dice) -> anyhow::Result<NodeId> {
    let _ = std::fs::remove_dir_all(directory);
    std::fs::create_dir_all(directory)?;
    let id = dice.roll() | 1;
    std::fs::write(directory.join("node"), format!("{id:016x} 0 {:016x}\n", 0))?;
    NodeId::new(id).context("it is odd")
}

impl Node {
    /// Creates a node with a random Raft id, without starting it.
    pub(super) fn new(
        number: usize,
        directory: &Path,
        shared: Shared,
        mut dice: Dice,
    ) -> anyhow::Result<Self> {
        let directory = directory.join(format!("n{number}"));
        let id = make_directory(&directory, &mut dice)?;
        // clocks that do not agree drift by up to 2 % and differ by up to a minute
        let (drift_ns, ahead_max_ns) = match shared.clocks_agree {
            true => (500, 60_000_000),
            false => (20_000, 60_000_000_000),
        };
        Ok(Self {
            number,
            id,
            directory,
            shared,
            rate_ns: 1_000_000 - drift_ns + dice.roll() % (2 * drift_ns),
            ahead_ns: dice.roll() % ahead_max_ns,
            dice,
            stopped_until_ms: 0,
            cut_off_ms: 0,
            process: None,
            loading: None,
            began_ms: 0,
            disk: None,
            disks: None,
            drive: None,
            pages_read: 0,
            founds: number == 0,
            is_lost: false,
            delayed_until_ms: None,
            starts: 0,
        })
    }

    /// Gives the node a store that outlives its processes, and sets its `holder-timeout`.
    pub(super) fn give_disk(
        &mut self,
        disks: &Arc<Disks>,
        are_shared: bool,
        holder_timeout: Duration,
    ) {
        self.disk = Some(disks.0[self.number].clone());
        self.disks = are_shared.then(|| disks.clone());
        if let Some(cluster) = &mut self.shared.settings.cluster {
            cluster.holder_timeout = holder_timeout;
        }
    }

    /// As [`Self::give_disk`], for a store with copies on other nodes.
    pub(super) fn give_drive(&mut self, drive: Drive, way: StorageWay, holder_timeout: Duration) {
        self.drive = Some(drive);
        let settings = &mut self.shared.settings;
        (settings.storage.way, settings.storage.path) = (way, STORAGE_PATH.into());
        if let Some(cluster) = &mut settings.cluster {
            (cluster.holder_timeout, cluster.replace_dead) = (holder_timeout, true);
        }
    }

    /// Sets the limits of the queues, from the next start on.
    pub(super) const fn limit_queues(
        &mut self,
        messages: Option<u64>,
        node_bytes: Limit,
        queue_full: QueueFull,
    ) {
        self.shared.limits_stored_queues = true;
        let settings = &mut self.shared.settings;
        settings.limits.queued_bytes = node_bytes;
        settings.mqtt.session.queue_full = queue_full;
        if let Some(messages) = messages {
            settings.mqtt.session.queue_messages_max = messages as usize;
            settings.mqtt.limits.stored_messages_max = messages as usize;
        }
    }

    /// Sets the settings of shared groups, from the next start on.
    pub(super) fn set_groups(&mut self, groups: GroupSettings) {
        self.shared.settings.mqtt.groups = groups;
    }

    /// What the node's shards hold and have dropped; `None` without a process.
    pub(super) fn census(&self) -> Option<Census> {
        self.process.as_ref().map(Process::census)
    }

    pub(super) const fn storage_way(&self) -> StorageWay {
        self.shared.settings.storage.way
    }

    /// Switches this thread's clocks, files and log label to this node.
    fn take_thread(&self, now_ms: u64) {
        let passed_ns = now_ms * self.rate_ns;
        simulated::set(Clocks {
            boottime_ns: BEGAN_NS + passed_ns,
            wall_ns: WALL_NS + self.ahead_ns + passed_ns,
        });
        simulation::enter(
            self.drive
                .as_ref()
                .and_then(Drive::threads)
                .map(|threads| threads as _),
        );
        super::log_as(self.number, now_ms);
    }

    /// Begins a start that makes progress for the time `works`.
    pub(super) fn begin_loading(&mut self, now_ms: u64, works: Duration) -> anyhow::Result<()> {
        self.take_thread(now_ms);
        let start = Start {
            may_delay: self.delayed_until_ms.is_some(),
            number: self.number,
            directory: &self.directory,
            shared: &self.shared,
            settings: &self.shared.settings,
            founds: false,
        };
        let settings = core_settings(&start, &format!("n{}", self.number))?;
        let surroundings = SimulatedSurroundings::new(self.number, &self.shared, &mut self.dice);
        (self.loading, self.began_ms) =
            (Some(Loading::begin(settings, surroundings, works)?), now_ms);
        Ok(())
    }

    /// Starts a new process of the node. On a full disk that may fail without an error, and leave the node down.
    pub(super) fn start(&mut self, now_ms: u64) -> anyhow::Result<()> {
        self.take_thread(now_ms);
        (self.starts, self.began_ms, self.loading) = (self.starts + 1, now_ms, None);
        let mut settings = self.shared.settings.clone();
        let listener = |name: &&str| {
            let path = self.directory.join(name);
            let _ = std::fs::remove_file(&path);
            ListenerSettings {
                id: (*name).to_owned(),
                tenant: self.shared.has_tenants.then(|| (*name).to_owned()),
                ..ListenerSettings::new(ListenerSocket::Unix(path))
            }
        };
        settings.listeners = TENANTS[..=usize::from(self.shared.has_tenants)]
            .iter()
            .map(listener)
            .collect();
        settings.raft_dir.clone_from(&self.directory);
        let backing = match (&mut self.drive, &mut self.disk) {
            (Some(drive), _) => {
                settings.zone.clone_from(&drive.zone);
                Backing::Files(drive.begin(self.number)?)
            }
            (None, Some(disk)) => Backing::Rows(disk, self.disks.clone()),
            (None, None) => Backing::Nothing,
        };
        let start = Start {
            may_delay: self.delayed_until_ms.is_some(),
            number: self.number,
            directory: &self.directory,
            shared: &self.shared,
            settings: &settings,
            founds: self.founds,
        };
        match (
            Process::start(&start, backing, &mut self.dice),
            &mut self.drive,
        ) {
            (Ok(process), _) => self.process = Some(process),
            (Err(error), Some(drive)) if drive.disk().is_filled() => {
                log::error!("the start fails: {error:#}");
                simulation::reached("a start fails on a full disk");
                drive.end(Crash::Kill, &mut self.dice);
            }
            (Err(error), _) => return Err(error.context(format!("n{} cannot start", self.number))),
        }
        Ok(())
    }

    /// Ends the node's process as `kill -9` does. Returns whether it had one.
    pub(super) fn kill(&mut self, now_ms: u64) -> bool {
        self.crash(Crash::Kill, now_ms)
    }

    /// Returns whether the node had a process.
    pub(super) fn crash(&mut self, crash: Crash, now_ms: u64) -> bool {
        self.take_thread(now_ms);
        if let Some(drive) = &mut self.drive {
            drive.end(crash, &mut self.dice);
        }
        let process = self.process.take();
        let had_process = process.is_some();
        if let Some(process) = process {
            self.pages_read += process.pages_read;
            process.kill();
        }
        super::log_as(super::WORLD, now_ms);
        had_process
    }

    /// Makes a node that is down an empty one of the same name.
    pub(super) fn replace(&mut self) -> anyhow::Result<()> {
        (self.id, self.founds) = (make_directory(&self.directory, &mut self.dice)?, false);
        self.drive.iter_mut().for_each(Drive::wipe);
        Ok(())
    }

    /// Whether the node's process is to begin anew at once: it has found its store adopted, or has got it back.
    pub(super) fn restarts(&self) -> bool {
        let threads = self.drive.as_ref().and_then(Drive::threads);
        self.process.as_ref().is_some_and(Process::is_refused)
            || threads.is_some_and(|threads| threads.restarts())
    }

    /// Whether the node's process has crashed in the middle of a write, and has yet to be removed.
    pub(super) fn has_crashed(&self) -> bool {
        self.drive
            .as_ref()
            .is_some_and(|drive| drive.disk().has_crashed())
    }

    pub(super) const fn has_process(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn runs(&self, now_ms: u64) -> bool {
        self.process.is_some() && self.stopped_until_ms <= now_ms && !self.has_crashed()
    }

    /// Whether clients can connect.
    pub(super) fn is_open(&self) -> bool {
        self.process.as_ref().is_some_and(Process::is_open)
    }

    /// How many pages of stored queues the node's shards have read.
    pub(super) fn scrub(&self) {
        self.process.iter().for_each(Process::scrub);
    }

    pub(super) fn pages_read(&self) -> usize {
        self.pages_read
            + self
                .process
                .as_ref()
                .map_or(0, |process| process.pages_read)
    }

    pub(super) fn connect(&self) -> std::io::Result<UnixStream> {
        self.connect_to(TENANTS[0])
    }

    pub(super) fn report_full(&self, is_full: bool) {
        self.process
            .iter()
            .for_each(|process| process.report_full(is_full));
    }

    pub(super) fn ban(&self, entry: &str) {
        self.process.iter().for_each(|process| process.ban(entry));
    }

    pub(super) fn connect_to(&self, listener: &str) -> std::io::Result<UnixStream> {
        let stream = UnixStream::connect(self.directory.join(listener))?;
        stream.set_nonblocking(true)?;
        Ok(stream)
    }

    pub(super) fn bring(&self, from: SocketAddr, bytes: Vec<u8>) {
        if let Some(process) = &self.process {
            process.surroundings.bring(from, bytes);
        } else if let Some(loading) = &self.loading {
            loading.surroundings.bring(from, bytes);
        }
    }

    /// Closes the link that this node dialled to `other`. The node will dial again.
    pub(super) fn unlink(&self, other: NodeId) {
        if let Some(process) = &self.process {
            process.surroundings.unlink(other);
        }
    }

    /// The handle for queries to the node's cluster state; `None` without a process.
    pub(super) fn proposer(&self) -> Option<&Proposer> {
        Some(&self.process.as_ref()?.proposer)
    }

    /// The sessions in which the node keeps dead letters.
    pub(super) fn dead_letter_spools(&self) -> usize {
        self.process.as_ref().map_or(0, |process| {
            let letters = (process.node_state.outputs()).get(OutputKind::DeadLetters.name());
            letters.with_lanes(Layout::List, |lanes| {
                lanes.map(|(_, spools)| spools.len()).sum()
            })
        })
    }

    /// Whether the node runs and lacks a link to some peer.
    pub(super) fn lacks_link(&self) -> bool {
        self.has_process() && self.links() < self.shared.peers
    }

    /// The number of peers that the node has a link to.
    pub(super) fn links(&self) -> usize {
        let process = self.process.as_ref();
        process.map_or(0, |process| process.copies.linked_streams().len())
    }

    /// The digests of the node's retained messages.
    pub(super) fn retained(&self) -> Option<Vec<u64>> {
        let process = self.process.as_ref()?;
        Some(process.copies.digests()?.sums())
    }

    /// Runs the node for one step.
    pub(super) fn turn(&mut self, now_ms: u64, reaches: Reach<'_>) {
        if let Some(loading) = &self.loading {
            self.take_thread(now_ms);
            loading.turn(Duration::from_nanos(
                (now_ms - self.began_ms) * self.rate_ns,
            ));
        }
        if !self.runs(now_ms) {
            if self.process.is_some() {
                // a paused node cannot renew its lease
                self.cut_off_ms = now_ms;
            }
            return;
        }
        self.take_thread(now_ms);
        if let Some(process) = &mut self.process {
            let age = Duration::from_nanos((now_ms - self.began_ms) * self.rate_ns);
            let is_stalled = self
                .drive
                .as_ref()
                .is_some_and(|process| now_ms < process.stalled_until_ms);
            process.is_delayed = self.delayed_until_ms > Some(now_ms);
            process.turn(age, now_ms, is_stalled, reaches, &mut self.dice);
            if !process.lease.is_current() {
                self.cut_off_ms = now_ms;
            }
        }
    }
}
