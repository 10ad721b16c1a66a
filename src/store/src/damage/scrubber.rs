// SPDX-License-Identifier: Apache-2.0
//! The thread that reads everything a node has stored, so that damage is found while the other copies are still good.

use std::io;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak, mpsc};
use std::time::{Duration, Instant};

#[cfg(feature = "full")]
use corqtt_cluster::{Replication, verify_raft_directory};
use corqtt_port::integrity::{DamageFlag, Scan, damaged};
use corqtt_port::kernel::wall_ms;
use corqtt_port::threads;
use corqtt_settings::StorageWay;

use super::record::{Finding, Pass, Record};
use super::{aside, restart_after};
use crate::{redb, verify_engine};

const PERIOD: Duration = Duration::from_secs(24 * 3600);
/// A pass that is due waits this long after a start, when clients return and the disk is busy.
const AFTER_START: Duration = Duration::from_secs(600);
/// Only this rate spares the clients. At a low priority, a pass would not end on a busy machine.
const BYTES_PER_SECOND: NonZeroU64 = NonZeroU64::new(32 << 20).expect("not zero");

/// What the scrubber has done, and the damage that the node has found in any way.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ScrubStatus {
    /// A pass is running, or has been requested.
    pub is_running: bool,
    /// Since the start of this process.
    pub read_bytes: u64,
    pub last_pass: Option<Pass>,
    /// The latest findings, oldest first.
    pub findings: Vec<Finding>,
    pub findings_total: u64,
    /// Messages that repairs have given up.
    pub lost_messages_total: u64,
    /// Damaged copies that the node keeps because no complete successor exists yet.
    pub damaged_copies: usize,
}

/// The handle of the scrubber's thread.
#[derive(Debug)]
pub struct Scrubber {
    requests: mpsc::SyncSender<()>,
    shared: Arc<Shared>,
}

/// A node's own embedded store.
#[derive(Clone, Debug)]
pub(crate) struct Embedded {
    pub(crate) way: StorageWay,
    pub(crate) path: PathBuf,
    /// That of the open engine.
    pub(crate) flag: DamageFlag,
    pub(crate) record: Arc<Record>,
}

#[derive(Debug)]
struct Shared {
    own: Embedded,
    /// The node's replicas and its Raft directory, if it is in a cluster.
    #[cfg(feature = "full")]
    cluster: OnceLock<(Weak<Replication>, PathBuf)>,
    is_running: AtomicBool,
    read_bytes: Arc<AtomicU64>,
}

impl Scrubber {
    pub(crate) fn start(own: Embedded) -> io::Result<Self> {
        let (requests, requested) = mpsc::sync_channel(1);
        let shared = Arc::new(Shared {
            own,
            #[cfg(feature = "full")]
            cluster: OnceLock::new(),
            is_running: AtomicBool::new(false),
            read_bytes: Arc::default(),
        });
        let of_thread = shared.clone();
        threads::spawn("scrubber", move || of_thread.run(&requested))?;
        Ok(Self { requests, shared })
    }

    #[cfg(feature = "full")]
    pub(crate) fn add_cluster(&self, replication: &Arc<Replication>, raft_directory: &Path) {
        let cluster = || (Arc::downgrade(replication), raft_directory.to_owned());
        self.shared.cluster.get_or_init(cluster);
    }

    /// Begins a pass now, or after the one that is running.
    pub fn request(&self) {
        self.shared.is_running.store(true, Ordering::Relaxed);
        // one request is waiting already
        let _ = self.requests.try_send(());
    }

    #[must_use]
    #[cfg(feature = "full")]
    pub fn status(&self) -> ScrubStatus {
        // read first, so that a pass that is over has its findings
        let is_running = self.shared.is_running.load(Ordering::Acquire);
        let (shared, contents) = (&self.shared, self.shared.own.record.contents());
        let replication = shared.replication();
        ScrubStatus {
            is_running,
            read_bytes: shared.read_bytes.load(Ordering::Relaxed),
            last_pass: contents.last_pass,
            findings: contents.findings,
            findings_total: contents.findings_total,
            lost_messages_total: contents.lost_messages_total,
            damaged_copies: replication.map_or(0, |copies| copies.damaged_copies()),
        }
    }
}

impl Shared {
    fn run(&self, requested: &mpsc::Receiver<()>) {
        let last_pass = self.own.record.contents().last_pass;
        let ended_at_ms = last_pass.map(|pass| pass.ended_at_ms);
        let age = Duration::from_millis(wall_ms().saturating_sub(ended_at_ms.unwrap_or(0)));
        let mut pause = PERIOD.saturating_sub(age).max(AFTER_START);
        while requested.recv_timeout(pause) != Err(mpsc::RecvTimeoutError::Disconnected) {
            self.is_running.store(true, Ordering::Relaxed);
            let (began, before) = (Instant::now(), self.read_bytes.load(Ordering::Relaxed));
            let mut scan = Scan::throttled(BYTES_PER_SECOND, self.read_bytes.clone());
            let passed = self.verify_everything(&mut scan);
            #[cfg(feature = "full")]
            let passed = passed.and_then(|()| self.verify_raft());
            pause = match passed {
                Ok(()) => {
                    self.own.record.passed(Pass {
                        ended_at_ms: wall_ms(),
                        took_ms: began.elapsed().as_millis() as u64,
                        bytes: self.read_bytes.load(Ordering::Relaxed) - before,
                    });
                    PERIOD
                }
                // the process restarts, and the next one records the damage
                Err(error) if error.kind() == io::ErrorKind::InvalidData => AFTER_START,
                Err(error)
                    if error.kind() == io::ErrorKind::Interrupted && threads::is_broken() =>
                {
                    return;
                }
                Err(error) => {
                    log::warn!(error:% = error; "the scrubber cannot read a file, and begins again in ten minutes");
                    AFTER_START
                }
            };
            self.is_running.store(false, Ordering::Release);
        }
    }

    fn verify_everything(&self, scan: &mut Scan) -> io::Result<()> {
        #[cfg(feature = "full")]
        self.own.verify(self.replication().as_deref(), scan)?;
        #[cfg(not(feature = "full"))]
        self.own.verify_store(false, scan)?;
        // the owners of the Raft log, the buffers and the ledger act on what their verifiers find
        for file in corqtt_redb::open_files() {
            if !file.path().ends_with(redb::FILE) && file.damage().is_none() {
                match (file.verify_all(scan), file.damage()) {
                    (_, Some(damage)) => self.own.record.found(damage, "the file is replaced", 0),
                    (verified, None) => verified?,
                }
            }
        }
        Ok(())
    }

    #[cfg(feature = "full")]
    fn replication(&self) -> Option<Arc<Replication>> {
        self.cluster.get()?.0.upgrade()
    }

    #[cfg(feature = "full")]
    fn verify_raft(&self) -> io::Result<()> {
        match (self.cluster.get()).map_or(Ok(()), |(_, raft)| verify_raft_directory(raft)) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                restart_after(&error.to_string());
                Err(error)
            }
            verified => verified,
        }
    }
}

impl Embedded {
    /// Reads the store, and the logs and copies of its node.
    #[cfg(feature = "full")]
    pub(crate) fn verify(
        &self,
        replication: Option<&Replication>,
        scan: &mut Scan,
    ) -> io::Result<()> {
        self.verify_store(replication.is_some_and(Replication::is_replicated), scan)?;
        replication.map_or(Ok(()), |copies| copies.verify(scan))
    }

    fn verify_store(&self, has_copies: bool, scan: &mut Scan) -> io::Result<()> {
        let verified = match crate::exists(self.way, &self.path) {
            true => verify_engine(self.way, &self.path, scan),
            false => Err(damaged(&self.path, aside::DELETED)),
        };
        match self.flag.note(verified)? {
            Some(error) if has_copies => self.flag.note(Err(error))?,
            Some(error) => {
                // a repair would cost more than these messages
                let outcome =
                    "the messages in the wrong bytes are skipped, and the log names their clients";
                self.record.found(&error.to_string(), outcome, 0);
            }
            None => {}
        }
        Ok(())
    }
}
