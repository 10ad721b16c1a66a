// SPDX-License-Identifier: Apache-2.0
//! A buffer's part in a [hand-over](crate::backlogs): it gives its oldest entries away, or stores those of another node.

use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::oneshot::Sender;

use super::{BufferThread, Slot};
use crate::buffer::disk::FORMAT_HANDED_OVER;
use crate::buffer::queue::{Loan, Queue};
use crate::room::{self, Refusal};
use crate::size::Size;

/// From the admin thread, which has at most one of each kind under way.
#[derive(Debug)]
pub(in crate::buffer) enum Transfer {
    Count(Sender<Size>),
    /// Lends nothing more to the exporters. The reply says whether one of them still has a loan.
    Pause(Sender<bool>),
    Resume,
    /// Asks for a copy of the oldest entries of any queue.
    Read(Sender<anyhow::Result<Option<Oldest>>>),
    /// Another node has the entries of a queue below `end`.
    Remove {
        queue: usize,
        end: u64,
    },
    /// The reply comes when another node's entries are on disk, or in memory if the buffer has no disk.
    Store {
        entries: Vec<u8>,
        needs_disk: bool,
        reply: Sender<Result<(), Refusal>>,
    },
}

#[derive(Debug)]
pub(in crate::buffer) struct Oldest {
    pub(in crate::buffer) queue: usize,
    pub(in crate::buffer) copy: Loan,
    pub(in crate::buffer) has_disk: bool,
}

impl BufferThread {
    /// A reply is lost if the hand-over has run out of time.
    pub(super) fn handle_transfer(&mut self, transfer: Transfer) {
        match transfer {
            Transfer::Count(reply) => {
                let disk = self.disk.as_ref();
                let size = |Slot { queue, tally, .. }: &mut Slot| Size {
                    count: tally.count(queue, disk),
                    bytes: queue.bytes(),
                };
                let _ = reply.send(self.slots.iter_mut().map(size).sum());
            }
            Transfer::Pause(reply) => {
                self.is_paused = true;
                let _ = reply.send(self.slots.iter().any(|slot| slot.queue.is_lent()));
            }
            Transfer::Resume => self.is_paused = false,
            Transfer::Read(reply) => drop(reply.send(self.read_oldest())),
            Transfer::Remove { queue, end } => {
                self.metrics.has_handed_over.store(true, Relaxed);
                let bytes = self.slots[queue].queue.remove_below(end);
                self.metrics.backlog.remove(bytes);
            }
            Transfer::Store {
                entries,
                needs_disk,
                reply,
            } => drop(reply.send(self.store_peer_entries(&entries, needs_disk))),
        }
    }

    fn read_oldest(&mut self) -> anyhow::Result<Option<Oldest>> {
        let Some(queue) = self.slots.iter().position(|slot| slot.queue.bytes() > 0) else {
            return Ok(None);
        };
        let bytes = room::page_bytes(self.durable_bytes_max()) as usize;
        let copy = self.slots[queue].queue.copy(self.disk.as_ref(), bytes);
        Ok(Some(Oldest {
            queue,
            copy: copy.inspect_err(|error| self.disk_failed(error))?,
            has_disk: self.disk.is_some(),
        }))
    }

    fn store_peer_entries(&mut self, entries: &[u8], needs_disk: bool) -> Result<(), Refusal> {
        if needs_disk && self.disk.is_none() {
            return Err(Refusal::NoDisk);
        } else if self.disk_retry_at.is_some() {
            return Err(Refusal::Failed("its disk fails".to_owned()));
        }
        let used_bytes = self.metrics.backlog.total_bytes();
        room::check(used_bytes, entries.len() as u64, self.durable_bytes_max())?;
        self.append_durably(entries).map_err(|error| {
            self.disk_failed(&error);
            Refusal::Failed(format!("{error:#}"))
        })
    }

    /// If the commit fails, the entries stay in memory. They may then be sent by two nodes.
    fn append_durably(&mut self, entries: &[u8]) -> anyhow::Result<()> {
        if let Some(disk) = &mut self.disk {
            disk.file.require_format(FORMAT_HANDED_OVER)?;
        }
        let before = self.sum(Queue::bytes);
        self.append(entries);
        let bytes = self.sum(Queue::bytes) - before;
        self.metrics.backlog.add(bytes);
        self.metrics.backlog.arrived(bytes);
        self.commit(self.sum(Queue::memory_bytes), false)
    }

    /// What the disk holds, or without a disk the memory.
    const fn durable_bytes_max(&self) -> u64 {
        match self.options.limits.disk_bytes {
            0 => self.options.limits.memory_bytes,
            disk_bytes => disk_bytes,
        }
    }
}
