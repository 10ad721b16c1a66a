// SPDX-License-Identifier: Apache-2.0
//! Gives the cluster's replication access to this node's store, and to engines for its followers.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::{fmt, io};

use corqtt_cluster::{
    LocalStores, LogWriter, ReplicaEngine, Replication, ReplicationSettings, SnapshotPage,
    SnapshotSource,
};
use corqtt_port::locks::lock;
use corqtt_port::mailbox::Sender;
use corqtt_port::simulation;
use corqtt_port::threads::Group;
use corqtt_settings::{Settings, StorageWay};

use super::applier::{Applier, Source};
use super::follower;
use super::logged::{Logged, Order, User};
use crate::damage::{Record, aside};
use crate::engine::Result;
use crate::writer::ToWriter;
use crate::{Location, REPLICAS, create, replacement};

pub(crate) struct Local {
    way: StorageWay,
    path: PathBuf,
    record: Arc<Record>,
    memory_max: u64,
    was_replicated: bool,
    /// See [`crate::EngineOptions::checks`].
    checks: bool,
    source: Source,
    writer: Mutex<Option<LogWriter>>,
    orders: mpsc::Sender<Order>,
    store_thread: OnceLock<Sender<ToWriter>>,
    group: Option<Group>,
}

impl fmt::Debug for Local {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Local").finish_non_exhaustive()
    }
}

impl Local {
    /// Also returns the engine for the store thread.
    pub(super) fn new(
        applier: Applier,
        writer: Option<LogWriter>,
        was_replicated: bool,
        location: &Location<'_>,
        checks: bool,
        record: Arc<Record>,
    ) -> Result<(Self, Logged)> {
        let (orders, ordered) = mpsc::channel();
        let local = Self {
            way: location.storage.way,
            path: location.storage.path.clone(),
            record,
            checks,
            memory_max: location.memory_max(),
            was_replicated,
            source: applier.source()?,
            writer: Mutex::new(writer.clone()),
            orders,
            store_thread: OnceLock::new(),
            group: Group::current(),
        };
        Ok((local, Logged::new(applier, writer, User::Owner(ordered))))
    }

    /// Whether the store was replicated when it last ran.
    pub(crate) const fn was_replicated(&self) -> bool {
        self.was_replicated
    }

    /// What the cluster needs to replicate this store.
    pub(crate) fn replication(self: Arc<Self>, node: &Settings) -> Arc<Replication> {
        let mut settings = ReplicationSettings {
            directory: node.storage.path.join(REPLICAS),
            replicas: node.replicas,
            zone: node.zone.clone(),
            was_replicated: self.was_replicated,
            ..ReplicationSettings::default()
        };
        if aside::is_pending(&self.path) {
            settings.was_replicated = true;
            settings.last_resort = Some(aside::last_resort(&self.path));
        }
        Replication::new(settings, self)
    }

    /// Names the mailbox that wakes the store thread.
    pub(crate) fn set_store_thread(&self, to: Sender<ToWriter>) {
        self.store_thread.get_or_init(|| to);
    }

    fn restart_because(&self, why: &str) {
        // this runs on a thread of a runtime's pool, which is in no group
        self.group.iter().for_each(Group::enter);
        corqtt_platform::ending::restart(why.to_owned());
    }
}

fn described(error: anyhow::Error) -> io::Error {
    io::Error::other(format!("{error:#}"))
}

impl SnapshotSource for Local {
    fn synced(&self) -> u64 {
        self.source.synced()
    }

    fn read_page(&self, cursor: &[u8]) -> io::Result<SnapshotPage> {
        self.source.read_page(cursor)
    }
}

impl LocalStores for Local {
    fn writer(&self) -> Option<LogWriter> {
        lock(&self.writer).clone()
    }

    fn set_writer(&self, writer: Option<LogWriter>) -> io::Result<()> {
        let (done, is_done) = mpsc::channel();
        // an order that is not carried out is dropped, also if the store thread has ended
        drop(self.orders.send((writer.clone(), done)));
        if let Some(to) = self.store_thread.get() {
            to.push(ToWriter::Wake);
        }
        let answer = match simulation::process() {
            None => is_done.recv().map_err(drop),
            Some(process) => loop {
                match is_done.try_recv() {
                    Err(mpsc::TryRecvError::Empty) => process.park(),
                    answer => break answer.map_err(drop),
                }
            },
        };
        answer.map_err(|()| io::Error::other("the store has no room"))?;
        *lock(&self.writer) = writer;
        Ok(())
    }

    fn create(&self, directory: &Path) -> io::Result<()> {
        create(self.way, directory).map_err(described)
    }

    fn open(&self, directory: &Path) -> io::Result<Arc<dyn ReplicaEngine>> {
        follower::open(directory, self.memory_max, self.checks).map_err(described)
    }

    fn report_damage(&self, node: &str, damage: &str) {
        let outcome =
            format!("this copy of the store of {node} is replaced once the others suffice");
        self.record.found(damage, &outcome, 0);
    }

    fn restart(&self) {
        log::warn!("this node has its store back from its adopter: this process begins anew");
        self.restart_because("it has its store back from its adopter");
    }

    fn give_up(&self, cluster: u64) -> io::Result<()> {
        replacement::prepare(self.way, &self.path, cluster, |_| Ok(())).map_err(described)?;
        let files = replacement::former(&self.path, cluster);
        log::warn!(files:% = files.display(); "a recovery has taken over this node's sessions: this process begins anew with an empty store");
        self.restart_because("a recovery has taken over its sessions");
        Ok(())
    }
}
