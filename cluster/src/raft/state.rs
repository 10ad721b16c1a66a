// SPDX-License-Identifier: Apache-2.0
//! Adapts [`Machine`] to openraft, and stores its snapshots in the Raft directory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use corqtt_port::atomic_file::{self, Durability, Ownership};
use corqtt_port::integrity::{DamageFlag, damaged};
use corqtt_port::locks::lock;
use futures_util::{Stream, TryStreamExt};
use openraft::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::compaction::Compaction;
use super::wire::{self, SnapshotHead};
use super::{Id, LeaderId, Members, Meta, StoredMembers, Types};
use crate::entry::{NodeId, decode_entry};
use crate::machine::{Machine, Output};
use crate::threads::run_blocking;

pub(super) type Snapshot = openraft::Snapshot<LeaderId, Members, Bytes>;

/// What this node has to do because its tables changed.
#[derive(Debug)]
pub struct Applied {
    /// The tables were replaced by a snapshot.
    pub is_anew: bool,
    /// The index of the last applied entry.
    pub index: u64,
    pub outputs: Vec<Output>,
}

#[derive(Debug)]
struct Inner {
    machine: Machine,
    last: Option<Id>,
    membership: StoredMembers,
    compaction: Compaction,
}

impl Inner {
    fn restored(machine: Machine, meta: &Meta, snapshot_bytes: usize) -> Self {
        Self {
            machine,
            last: meta.last_log_id,
            membership: meta.last_membership.clone(),
            compaction: Compaction::after_snapshot(snapshot_bytes),
        }
    }

    fn poll_applied(&mut self, is_anew: bool) -> Applied {
        Applied {
            is_anew,
            index: self.last.map_or(0, |last| last.index),
            outputs: self.machine.poll_output(),
        }
    }
}

/// openraft's state machine. It shares the [`Machine`] with the snapshot builder and with readers of the tables.
pub(crate) struct StateMachine {
    me: NodeId,
    inner: Arc<Mutex<Inner>>,
    files: Files,
    on_applied: Box<dyn FnMut(Applied) + Send + Sync>,
}

impl StateMachine {
    /// Loads the last snapshot of a Raft directory, or starts empty. `on_applied` is called at once for a loaded snapshot,
    /// then on openraft's task after each change of the tables. It must not block.
    ///
    /// # Errors
    /// The directory has a snapshot that cannot be read.
    pub(crate) fn open(
        me: NodeId,
        directory: &Path,
        mut on_applied: Box<dyn FnMut(Applied) + Send + Sync>,
    ) -> io::Result<Self> {
        let files = Files::new(directory);
        let inner = match files.read()? {
            Some((meta, bytes)) => {
                let machine = Machine::restore(me, &bytes, None).map_err(io::Error::other)?;
                let mut inner = Inner::restored(machine, &meta, bytes.len());
                on_applied(inner.poll_applied(true));
                inner
            }
            None => Inner::restored(Machine::new(me), &Meta::default(), 0),
        };
        Ok(Self {
            me,
            inner: Arc::new(Mutex::new(inner)),
            files,
            on_applied,
        })
    }

    /// A handle for reading the tables.
    pub(crate) fn tables(&self) -> Tables {
        Tables(self.inner.clone())
    }
}

/// A handle through which any thread can read this node's tables.
#[derive(Clone, Debug)]
pub(crate) struct Tables(Arc<Mutex<Inner>>);

impl Tables {
    /// Calls `look` with the tables. No entry is applied meanwhile.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&Machine) -> T) -> T {
        look(&lock(&self.0).machine)
    }

    pub(super) fn last_applied(&self) -> Option<Id> {
        lock(&self.0).last
    }

    pub(super) fn compaction<T>(&self, look: impl FnOnce(&Compaction) -> T) -> T {
        look(&lock(&self.0).compaction)
    }
}

/// The snapshot file, which is replaced atomically. An older snapshot never replaces a newer one: while this node builds a
/// snapshot, a newer one may arrive from the leader.
#[derive(Clone, Debug)]
struct Files {
    directory: PathBuf,
    /// The last log id of the snapshot that this process wrote last.
    written: Arc<Mutex<Option<Id>>>,
}

impl Files {
    fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            written: Arc::default(),
        }
    }

    fn path(&self) -> PathBuf {
        self.directory.join("snapshot")
    }

    fn read(&self) -> io::Result<Option<(Meta, Vec<u8>)>> {
        let path = self.path();
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(named(&path, error)),
        };
        let read = postcard::take_from_bytes::<SnapshotHead>(&bytes).ok();
        let read = read.and_then(|(mut head, rest)| {
            // earlier releases wrote no checksum
            if let Some(at) = head.id.rfind('#') {
                let id = head.id.clone();
                head.id.truncate(at);
                (id_with_checksum(&head, rest) == id).then_some(())?;
            }
            Some((head.into(), rest.to_vec()))
        });
        let read = read.ok_or_else(|| damaged(&path, "it fails its checksum"));
        DamageFlag::of(&self.directory).note(read).map(Some)
    }

    fn write(&self, meta: &Meta, bytes: &[u8]) -> io::Result<()> {
        let mut written = lock(&self.written);
        if meta.last_log_id < *written {
            return Ok(());
        }
        let path = self.path();
        let mut head = SnapshotHead::from(meta.clone());
        head.id = id_with_checksum(&head, bytes);
        let head = wire::written(&head);
        let replace = || {
            atomic_file::replace(
                &path,
                &[&head, bytes],
                Ownership::Process,
                Durability::Synced,
            )
        };
        super::full_disk::with_room(&path, || true, replace)
            .map_err(|error| named(&path, error))?;
        *written = meta.last_log_id;
        Ok(())
    }
}

/// The checksum of the file lies in the snapshot's id, which any release takes for text.
fn id_with_checksum(head: &SnapshotHead, bytes: &[u8]) -> String {
    let checksum = xxh3_64_with_seed(bytes, xxh3_64(&wire::written(head)));
    format!("{}#{checksum:016x}", head.id)
}

/// The last entry in a Raft directory's snapshot, after verifying the file.
pub(super) fn snapshot_end(directory: &Path) -> io::Result<Option<Id>> {
    Ok(Files::new(directory)
        .read()?
        .and_then(|(meta, _)| meta.last_log_id))
}

fn named(path: &Path, error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {error}", path.display()))
}

/// Takes a snapshot of the state machine's current state.
#[derive(Debug)]
pub(crate) struct Builder {
    inner: Arc<Mutex<Inner>>,
    files: Files,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (inner, files) = (self.inner.clone(), self.files.clone());
        let build = move || {
            let (meta, bytes) = {
                let mut inner = lock(&inner);
                let meta = Meta {
                    last_log_id: inner.last,
                    last_membership: inner.membership.clone(),
                };
                let bytes = inner.machine.snapshot();
                inner.compaction.handle_snapshot(bytes.len());
                (meta, bytes)
            };
            files.write(&meta, &bytes).map(|()| (meta, bytes))
        };
        let (meta, bytes) = run_blocking(build).await?;
        Ok(Snapshot {
            meta,
            snapshot: bytes.into(),
        })
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<Id>, StoredMembers)> {
        let inner = lock(&self.inner);
        Ok((inner.last, inner.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let entries: Vec<_> = entries.try_collect().await?;
        let mut replies = Vec::new();
        let mut inner = lock(&self.inner);
        for (entry, responder) in entries {
            let mut bytes = 0;
            let reply = match entry.payload {
                EntryPayload::Blank => None,
                EntryPayload::Membership(membership) => {
                    inner.membership = StoredMembers::new(Some(entry.log_id), membership);
                    None
                }
                EntryPayload::Normal(proposal) => {
                    bytes = proposal.0.len();
                    // an undecodable entry must stop this node: skipping it would make the tables diverge
                    let decoded = decode_entry(&proposal.0).map_err(|error| {
                        io::Error::other(format!("entry {}: {error}", entry.log_id.index))
                    })?;
                    Some(inner.machine.apply(entry.log_id.index, decoded))
                }
            };
            inner.compaction.handle_applied(entry.log_id.index, bytes);
            inner.last = Some(entry.log_id);
            replies.extend(responder.map(|responder| (responder, reply)));
        }
        let applied = inner.poll_applied(false);
        drop(inner);
        (self.on_applied)(applied);
        for (responder, reply) in replies {
            responder.send(reply);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            inner: self.inner.clone(),
            files: self.files.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &Meta, bytes: Bytes) -> io::Result<()> {
        let machine = Machine::restore(self.me, &bytes, Some(&lock(&self.inner).machine))
            .map_err(io::Error::other)?;
        let mut inner = Inner::restored(machine, meta, bytes.len());
        let (files, written) = (self.files.clone(), meta.clone());
        run_blocking(move || files.write(&written, &bytes)).await?;
        let applied = inner.poll_applied(true);
        *lock(&self.inner) = inner;
        (self.on_applied)(applied);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let files = self.files.clone();
        let read = run_blocking(move || files.read()).await?;
        Ok(read.map(|(meta, bytes)| Snapshot {
            meta,
            snapshot: bytes.into(),
        }))
    }
}
