// SPDX-License-Identifier: Apache-2.0
//! The shard's table of connections, their buffers, and the lists of those that a turn has to read, write or close.
//!
//! * A connection's `ready`, `dirty` and `closing` flags say that it is on that list. An entry may outlive its connection.
//! * An idle connection has no buffer: output buffers are pooled, and reads go through the shard's scratch buffers.

use std::collections::{BTreeSet, VecDeque};
use std::io::IoSlice;
use std::ops;
use std::os::fd::OwnedFd;
use std::time::Duration;

use corqtt_codec::Version;
use corqtt_port::ConnectionKey;
use corqtt_session::Output;
use corqtt_transport::{Carry, Workspace};
use rustix::event::epoll::EventFlags;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::time::Timespec;

use crate::access::privileges::Privileges;
use crate::limits::announced::Announcement;
use crate::mqtt::activity::Traffic;
use crate::net::connection::{BRIDGE_LISTENER, Connection, Stage};
use crate::net::openings::Openings;
use crate::net::reason::{Close, Why};
use crate::net::revocations::RevocationPass;
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::socket::layers::{LayerScratch, Layered};
use crate::socket::listener::Peer;

/// Bytes of room in the read buffer for new input, in addition to the room for the carry.
pub(crate) const READ_BYTES: usize = 64 * 1024;
/// Bytes of room in the read buffer for the carry, which is the undecoded rest of an earlier read.
pub(crate) const CARRY_BYTES: usize = 16 * 1024;
/// The most idle output buffers that the shard keeps for reuse.
const POOLED_MAX: usize = 1024;
/// The largest capacity that a pooled output buffer keeps (bytes).
const POOLED_BYTES_MAX: usize = 16 * 1024;
/// After a delivery, output of this size is offered to the kernel at once, not at the end of the turn (bytes). It is a
/// little below a power of two, or the last small message would double the buffer to a size that the allocator maps from the
/// kernel each time.
const EARLY_FLUSH_BYTES: usize = 120 * 1024;
/// A smaller partial packet is no reason to close a connection to free memory (bytes).
const PARTIAL_BYTES_MIN: usize = 1024;
/// Less unread output is no reason to close a connection to free memory (bytes).
const STALLED_BYTES_MIN: usize = 64 * 1024;

/// The result of a flush.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Flushed {
    /// Everything is with the kernel.
    All,
    /// The kernel has no room: EPOLLOUT will come.
    Blocked,
    /// The connection is broken.
    Broken(Why),
}

/// A shard reads or writes this many connections within a few turns.
const BACKLOG_MAX: usize = 64;

/// The lists of connections that are ready to be read. Each has its own share of a turn.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Queue {
    Ordinary,
    /// Before CONNECT. A connected client does not wait behind thousands that arrive at once.
    Opening,
    /// In the middle of a TLS handshake.
    Handshakes,
    /// In the middle of a large packet. Even thousands of these take only their share.
    Bulk,
}

impl Queue {
    /// In the order in which a turn usually serves them.
    const ALL: [Self; 4] = [Self::Ordinary, Self::Opening, Self::Handshakes, Self::Bulk];
}

/// All connections of a shard.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    slots: Vec<Connection>,
    /// Each connection's byte counts, by slot.
    traffic: Vec<Traffic>,
    openings: Openings,
    revocation_pass: RevocationPass,
    free: Vec<ConnectionSlot>,
    #[expect(clippy::vec_box, reason = "the boxes themselves are used again")]
    pool: Vec<Box<Output>>,
    /// Slots of the connections that are to be flushed.
    dirty: Vec<ConnectionSlot>,
    bytes_received: u64,
    bytes_sent: u64,
    /// Encoded packets, counted at their first flush, even if the socket is full.
    packets_sent: u64,
    workspace: Workspace,
    /// A send buffer that is lent to a layered connection while it is flushed.
    spare: Vec<u8>,
    /// Bytes of memory in carries, in the layers' buffers, and in output buffers that the kernel did not take at once.
    held_bytes: usize,
    /// (bytes, slot) of the connections whose carry and partial record together take at least [`PARTIAL_BYTES_MIN`].
    partial_reads: BTreeSet<(usize, ConnectionSlot)>,
    /// (since when in monotonic ms, slot) of the connections whose client reads none of at least [`STALLED_BYTES_MIN`].
    stalled: BTreeSet<(u64, ConnectionSlot)>,
    /// Slots with something to read or decode, by [`Queue`].
    ready: [VecDeque<ConnectionSlot>; 4],
    /// The position in [`Queue::ALL`] at which the next turn begins.
    first_queue: usize,
    /// Connections that are queued for closing, and why.
    closing: VecDeque<(ConnectionKey, Close)>,
    /// The buffer of [`Connections::take_dirty`].
    flushing: Vec<ConnectionSlot>,
    scratch: Vec<u8>,
    layer_scratch: LayerScratch,
}

impl Connections {
    pub(crate) fn new() -> Self {
        Self {
            scratch: vec![0; CARRY_BYTES + READ_BYTES],
            layer_scratch: LayerScratch::new(),
            ..Self::default()
        }
    }

    /// Takes a slot for a new connection.
    pub(crate) fn add(
        &mut self,
        fd: Option<OwnedFd>,
        layers: Option<Box<Layered>>,
        peer: Peer,
        listener: u16,
        deadline_ms: u64,
        address_counted: bool,
    ) -> ConnectionSlot {
        let slot = self
            .free
            .pop()
            .unwrap_or_else(|| ConnectionSlot::new(self.slots.len()));
        let old = self.slots.get(slot.index());
        let (generation, timer) = old.map_or_else(Default::default, |old| {
            (old.generation.wrapping_add(1), old.timer)
        });
        let connection = Connection {
            fd,
            generation,
            session: SessionSlot::NONE,
            stage: Stage::Opening,
            version: Version::V311,
            privileges: match listener {
                BRIDGE_LISTENER => Privileges::OwnBridge,
                _ => Privileges::Client,
            },
            announcement: Announcement::default(),
            dirty: false,
            ready: false,
            readable: false,
            hangup: false,
            write_blocked: false,
            asking: false,
            fanning_out: false,
            throttled: false,
            paused: false,
            closing: false,
            acked: 0,
            paging: false,
            overflows: false,
            address_counted,
            listener,
            connect_number: 0,
            has_bytes_after_connect: false,
            keep_alive_secs: 0,
            clock_ms: deadline_ms,
            timer,
            carry: Carry::Empty,
            out: None,
            pending: None,
            layers,
            peer,
        };
        match self.slots.get_mut(slot.index()) {
            Some(old) => *old = connection,
            None => self.slots.push(connection),
        }
        self.traffic.resize(self.slots.len(), Traffic::default());
        self.traffic[slot.index()] = Traffic::default();
        slot
    }

    /// Frees a slot and closes its socket. The slot may stay on the dirty and ready lists, where it is skipped.
    pub(crate) fn remove(&mut self, slot: ConnectionSlot) {
        drop(self.take_carry(slot));
        self.openings.remove(slot);
        let connection = &mut self.slots[slot.index()];
        debug_assert!(connection.stage != Stage::Free);
        connection.stage = Stage::Free;
        connection.close_socket();
        connection.pending = None;
        self.take_layers(slot);
        let connection = &mut self.slots[slot.index()];
        connection.session = SessionSlot::NONE;
        if let Some(out) = connection.out.take() {
            self.give_back(slot, out);
        }
        self.free.push(slot);
    }

    #[inline]
    pub(crate) fn key(&self, slot: ConnectionSlot) -> ConnectionKey {
        slot.key(self[slot].generation)
    }

    /// The slot, if it is still the same connection.
    #[inline]
    pub(crate) fn find(&self, key: ConnectionKey) -> Option<ConnectionSlot> {
        let slot = ConnectionSlot::of(key);
        let connection = self.get(slot)?;
        (connection.generation == key.generation && connection.stage != Stage::Free).then_some(slot)
    }

    /// Where to write packets for a connection; it is flushed at the end of this turn or a later one.
    #[inline(always)]
    pub(crate) fn output(&mut self, slot: ConnectionSlot) -> &mut Output {
        self.make_dirty(slot);
        // `get_or_insert_with` would be a call for each delivery: the crate is optimised for size
        match &mut self.slots[slot.index()].out {
            Some(out) => out,
            none => none.insert(self.pool.pop().unwrap_or_default()),
        }
    }

    /// Has the connection flushed at the end of this turn or a later one.
    #[inline(always)]
    pub(crate) fn make_dirty(&mut self, slot: ConnectionSlot) {
        let connection = &mut self.slots[slot.index()];
        if !connection.dirty {
            connection.dirty = true;
            self.dirty.push(slot);
        }
    }

    /// Bytes that wait for the socket.
    #[inline]
    pub(crate) fn output_len(&self, slot: ConnectionSlot) -> usize {
        let connection = &self.slots[slot.index()];
        connection.out.as_ref().map_or(0, |out| out.len())
            + connection
                .layers
                .as_ref()
                .map_or(0, |layers| layers.unsent().len())
    }

    /// Whether so much output waits that it should be flushed before the end of the turn. The early flush keeps a client
    /// that reads fast enough from losing messages to the limits on its output buffer.
    #[inline]
    pub(crate) fn is_early(&self, slot: ConnectionSlot, messages_max: usize) -> bool {
        self.slots[slot.index()]
            .out
            .as_ref()
            .is_some_and(|out| out.len() >= EARLY_FLUSH_BYTES || out.messages() >= messages_max)
    }

    /// Takes what an earlier read left over.
    #[inline]
    pub(crate) fn take_carry(&mut self, slot: ConnectionSlot) -> Carry {
        let carry = std::mem::take(&mut self.slots[slot.index()].carry);
        let bytes = carry.memory_bytes();
        if bytes > 0 {
            self.held_bytes -= bytes;
            let below = self.partial_below(slot);
            self.partial_changed(slot, bytes + below, below);
        }
        carry
    }

    /// Keeps what a read left over. The connection's carry must be empty.
    #[inline]
    pub(crate) fn put_carry(&mut self, slot: ConnectionSlot, carry: Carry) {
        let bytes = carry.memory_bytes();
        if bytes > 0 {
            self.held_bytes += bytes;
            let below = self.partial_below(slot);
            self.partial_changed(slot, below, bytes + below);
        }
        let connection = &mut self.slots[slot.index()];
        debug_assert!(connection.carry.is_empty());
        connection.carry = carry;
    }

    /// Bytes of a partial TLS record or header in the connection's layers.
    fn partial_below(&self, slot: ConnectionSlot) -> usize {
        let layers = &self.slots[slot.index()].layers;
        layers
            .as_ref()
            .map_or(0, |each| each.counted_bytes().partial)
    }

    /// Updates `partial_reads`: the connection's partial input takes `now` bytes instead of `before`.
    fn partial_changed(&mut self, slot: ConnectionSlot, before: usize, now: usize) {
        if before == now {
            return;
        }
        if before >= PARTIAL_BYTES_MIN {
            self.partial_reads.remove(&(before, slot));
        }
        if now >= PARTIAL_BYTES_MIN {
            self.partial_reads.insert((now, slot));
        }
    }

    /// Removes and returns (bytes, slot) of the largest partial read.
    pub(crate) fn largest_partial_read(&mut self) -> Option<(usize, ConnectionSlot)> {
        self.partial_reads.pop_last()
    }

    /// Called after a flush that has left output behind, which a trace must not record again.
    pub(crate) fn mark_offered(&mut self, slot: ConnectionSlot) {
        if let Some(out) = &mut self[slot].out {
            out.mark_offered();
        }
    }

    /// Counts the output that the kernel did not take against `memory-max`, and tracks stalls. `is_moving`: the kernel took
    /// a part.
    pub(crate) fn count_output(&mut self, slot: ConnectionSlot, is_moving: bool, mono_ms: u64) {
        let Some(out) = &mut self.slots[slot.index()].out else {
            return;
        };
        let (now, before) = out.count_memory();
        self.held_bytes = self.held_bytes + now - before;
        if is_moving && let Some(since) = out.stalled_since_ms.take() {
            self.stalled.remove(&(since, slot));
        }
        if out.stalled_since_ms.is_none() && out.len() >= STALLED_BYTES_MIN {
            out.stalled_since_ms = Some(mono_ms);
            self.stalled.insert((mono_ms, slot));
        }
    }

    /// Removes and returns (output bytes, slot) of the connection that has been stalled longest. `None` if no stall began at
    /// or before `mono_ms`.
    pub(crate) fn longest_stalled(&mut self, mono_ms: u64) -> Option<(usize, ConnectionSlot)> {
        self.stalled
            .first()
            .filter(|(since, _)| *since <= mono_ms)?;
        let (_, slot) = self.stalled.pop_first()?;
        Some((self.output_len(slot), slot))
    }

    /// Updates the memory count of a connection's layers.
    pub(crate) fn count_layers(&mut self, slot: ConnectionSlot) {
        let connection = &mut self.slots[slot.index()];
        if let Some(layers) = &mut connection.layers {
            let (now, before) = layers.count_memory();
            let leftover = connection.carry.memory_bytes();
            self.held_bytes = self.held_bytes + now.all - before.all;
            self.partial_changed(slot, leftover + before.partial, leftover + now.partial);
        }
    }

    /// Takes the layers off a connection.
    pub(crate) fn take_layers(&mut self, slot: ConnectionSlot) -> Option<Box<Layered>> {
        let connection = &mut self.slots[slot.index()];
        let mut layers = connection.layers.take()?;
        let before = layers.uncount_memory();
        let leftover = connection.carry.memory_bytes();
        self.held_bytes -= before.all;
        self.partial_changed(slot, leftover + before.partial, leftover);
        Some(layers)
    }

    fn give_back(&mut self, slot: ConnectionSlot, mut out: Box<Output>) {
        self.held_bytes -= out.uncount_memory();
        if let Some(since) = out.stalled_since_ms.take() {
            self.stalled.remove(&(since, slot));
        }
        if self.pool.len() < POOLED_MAX {
            out.reset(POOLED_BYTES_MAX);
            self.pool.push(out);
        }
    }

    /// Whether the peer has closed, even if its earlier input is unread. Asks the kernel, because the event may not have
    /// been fetched yet.
    pub(crate) fn has_hung_up(&mut self, slot: ConnectionSlot) -> bool {
        let connection = &mut self.slots[slot.index()];
        if let Some(fd) = connection.fd.as_ref().filter(|_| !connection.hangup) {
            let mut asked = [PollFd::new(fd, PollFlags::RDHUP)];
            let found = poll(&mut asked, Some(&Timespec::default()));
            connection.hangup = found.is_ok_and(|found| found > 0);
        }
        connection.readable |= connection.hangup;
        connection.hangup
    }

    /// Discards the output of a connection whose peer has gone.
    pub(crate) fn drop_output(&mut self, slot: ConnectionSlot) {
        let connection = &mut self.slots[slot.index()];
        if let Some(layers) = &mut connection.layers {
            layers.drop_unsent();
        }
        if let Some(out) = connection.out.take() {
            self.give_back(slot, out);
        }
        self.count_layers(slot);
    }

    /// Offers a connection's output to the kernel.
    pub(crate) fn flush(&mut self, slot: ConnectionSlot) -> Flushed {
        let connection = &mut self.slots[slot.index()];
        if let Some(out) = &mut connection.out {
            self.packets_sent += out.take_packets();
        }
        if connection.layers.is_some() {
            let flushed = self.flush_layered(slot);
            self.count_layers(slot);
            return flushed;
        }
        let (Some(fd), Some(out)) = (&connection.fd, &mut connection.out) else {
            return Flushed::All;
        };
        if connection.write_blocked {
            return Flushed::Blocked;
        }
        while !out.is_empty() {
            let (offered, written) = match out.plain() {
                Some(bytes) => (bytes.len(), rustix::io::write(fd, bytes)),
                None => {
                    let mut slices = [IoSlice::new(&[]); 64];
                    let count = out.slices(&mut slices);
                    let offered = slices[..count].iter().map(|slice| slice.len()).sum();
                    (offered, rustix::io::writev(fd, &slices[..count]))
                }
            };
            match written {
                Ok(written) => {
                    self.bytes_sent += written as u64;
                    self.traffic[slot.index()].sent += written as u64;
                    out.advance(written);
                    if written < offered {
                        connection.write_blocked = true;
                        return Flushed::Blocked;
                    }
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => {
                    connection.write_blocked = true;
                    return Flushed::Blocked;
                }
                Err(errno) => return Flushed::Broken(Why::Transport(errno)),
            }
        }
        if let Some(out) = connection.out.take() {
            self.give_back(slot, out);
        }
        Flushed::All
    }

    /// As [`Connections::flush`], through the connection's layers.
    fn flush_layered(&mut self, slot: ConnectionSlot) -> Flushed {
        let connection = &mut self.slots[slot.index()];
        let (Some(fd), Some(layers)) = (&connection.fd, &mut connection.layers) else {
            return Flushed::All;
        };
        if connection.write_blocked {
            return Flushed::Blocked;
        }
        if layers.sending.capacity() == 0 {
            layers.sending = std::mem::take(&mut self.spare);
        }
        loop {
            while !layers.unsent().is_empty() {
                match rustix::io::write(fd, layers.unsent()) {
                    Ok(written) => {
                        self.bytes_sent += written as u64;
                        self.traffic[slot.index()].sent += written as u64;
                        let offered = layers.unsent().len();
                        layers.advance(written);
                        if written < offered {
                            connection.write_blocked = true;
                            return Flushed::Blocked;
                        }
                    }
                    Err(Errno::INTR) => {}
                    Err(Errno::AGAIN) => {
                        connection.write_blocked = true;
                        return Flushed::Blocked;
                    }
                    Err(errno) => return Flushed::Broken(Why::Transport(errno)),
                }
            }
            match &mut connection.out {
                Some(out) if !out.is_empty() => {
                    let mut slices = [IoSlice::new(&[]); 64];
                    let count = out.slices(&mut slices);
                    match layers.wrap(&slices[..count], &mut self.workspace) {
                        Ok(taken) => out.advance(taken),
                        Err(error) => return Flushed::Broken(Why::Layers(error)),
                    }
                }
                _ if layers.write_goodbye() => {}
                _ => break,
            }
        }
        // the buffer goes back to the shard, so that an idle connection holds none
        self.spare = std::mem::take(&mut layers.sending);
        if let Some(out) = connection.out.take() {
            self.give_back(slot, out);
        }
        Flushed::All
    }

    /// Shuts down the sending side. Further input is discarded unparsed, because closing now could cause a reset that loses
    /// the last packets.
    pub(crate) fn end_output(&mut self, slot: ConnectionSlot) {
        self.take_layers(slot);
        if let Some(fd) = &self.slots[slot.index()].fd {
            let _ = rustix::net::shutdown(fd, rustix::net::Shutdown::Write);
        }
    }

    /// All slots in use.
    pub(crate) fn in_use(&self) -> impl Iterator<Item = ConnectionSlot> {
        let used = |(slot, connection): (usize, &Connection)| {
            (connection.stage != Stage::Free).then_some(ConnectionSlot::new(slot))
        };
        self.slots.iter().enumerate().filter_map(used)
    }

    pub(crate) fn count(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Slots that exist, whether in use or free.
    pub(crate) const fn slot_count(&self) -> usize {
        self.slots.len()
    }

    /// `None` for [`ConnectionSlot::NONE`].
    #[inline]
    pub(crate) fn get(&self, slot: ConnectionSlot) -> Option<&Connection> {
        self.slots.get(slot.index())
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, slot: ConnectionSlot) -> Option<&mut Connection> {
        self.slots.get_mut(slot.index())
    }

    pub(crate) const fn bytes_received(&self) -> u64 {
        self.bytes_received
    }

    pub(crate) const fn bytes_sent(&self) -> u64 {
        self.bytes_sent
    }

    pub(crate) const fn packets_sent(&self) -> u64 {
        self.packets_sent
    }

    pub(crate) const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// `None` for [`ConnectionSlot::NONE`].
    pub(crate) fn traffic(&self, slot: ConnectionSlot) -> Option<Traffic> {
        self.traffic.get(slot.index()).copied()
    }

    pub(crate) const fn openings_mut(&mut self) -> &mut Openings {
        &mut self.openings
    }

    /// Whether a session's connection is still in its CONNECT. False for [`ConnectionSlot::NONE`].
    pub(crate) fn is_connecting(&self, slot: ConnectionSlot) -> bool {
        self.get(slot)
            .is_some_and(|connection| connection.stage != Stage::Live)
    }

    pub(crate) const fn revocation_pass_mut(&mut self) -> &mut RevocationPass {
        &mut self.revocation_pass
    }

    /// Gives a connection the bytes that another shard has read from it.
    pub(crate) fn put_handed_off(&mut self, slot: ConnectionSlot, bytes: &[u8]) {
        self.traffic[slot.index()].received = bytes.len() as u64;
        self.put_carry(slot, Carry::Small(bytes.to_vec()));
    }

    pub(crate) const fn begin_turn(&mut self) {
        self.layer_scratch.handshakes = Duration::ZERO;
    }

    /// The time that TLS handshakes have taken in this turn.
    pub(crate) const fn handshake_time(&self) -> Duration {
        self.layer_scratch.handshakes
    }

    /// The kernel reports that a socket can be read or written.
    #[inline]
    pub(crate) fn handle_event(&mut self, key: ConnectionKey, flags: EventFlags) {
        let Some(slot) = self.find(key) else { return };
        let hangup = flags.intersects(EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR);
        if hangup || flags.contains(EventFlags::IN) {
            let connection = &mut self[slot];
            connection.readable = true;
            connection.hangup |= hangup;
            self.make_ready(slot);
        }
        if flags.contains(EventFlags::OUT) && std::mem::take(&mut self[slot].write_blocked) {
            self.make_dirty(slot);
        }
    }

    /// Puts a connection on its ready list.
    #[inline]
    pub(crate) fn make_ready(&mut self, slot: ConnectionSlot) {
        let connection = &mut self.slots[slot.index()];
        if !connection.ready {
            connection.ready = true;
            let [ordinary, opening, handshakes, bulk] = &mut self.ready;
            // a handshake that the broker has answered goes first, so that a timeout does not waste that costly step
            let is_answered = connection.take_answered();
            match connection.carry {
                Carry::Large { .. } => bulk.push_back(slot),
                _ if is_answered => handshakes.push_front(slot),
                _ if connection.is_handshaking() => handshakes.push_back(slot),
                _ if connection.stage == Stage::Opening => opening.push_back(slot),
                _ => ordinary.push_back(slot),
            }
        }
    }

    /// Makes a connection whose large packet is complete the first in the bulk queue, unless it is on a ready list already.
    pub(crate) fn make_next(&mut self, slot: ConnectionSlot) {
        if !std::mem::replace(&mut self[slot].ready, true) {
            self.ready[Queue::Bulk as usize].push_front(slot);
        }
    }

    pub(crate) fn has_ready(&self) -> bool {
        self.ready.iter().any(|queue| !queue.is_empty())
    }

    /// The order in which this turn serves the ready lists.
    pub(crate) fn take_order(&mut self) -> [Queue; 4] {
        let first = std::mem::take(&mut self.first_queue);
        std::array::from_fn(|at| Queue::ALL[(first + at) % Queue::ALL.len()])
    }

    /// Makes `queue` the last of the next [`Self::take_order`].
    pub(crate) const fn put_last(&mut self, queue: Queue) {
        self.first_queue = queue as usize + 1;
    }

    /// Whether many connected clients wait to be read or written. Work that adds to them then slows down.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.dirty.len() + self.ready_count(Queue::Ordinary) > BACKLOG_MAX
    }

    pub(crate) fn ready_count(&self, queue: Queue) -> usize {
        self.ready[queue as usize].len()
    }

    #[inline]
    pub(crate) fn pop_ready(&mut self, queue: Queue) -> Option<ConnectionSlot> {
        let slot = self.ready[queue as usize].pop_front()?;
        self[slot].ready = false;
        Some(slot)
    }

    /// Takes the shard's read buffer. The caller returns it with [`Connections::put_scratch`].
    #[inline]
    pub(crate) fn take_scratch(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.scratch)
    }

    #[inline]
    pub(crate) fn put_scratch(&mut self, scratch: Vec<u8>) {
        self.scratch = scratch;
    }

    /// Takes the shard's buffers for reading through layers. The caller returns them with
    /// [`Connections::put_layer_scratch`].
    pub(crate) fn take_layer_scratch(&mut self) -> LayerScratch {
        std::mem::take(&mut self.layer_scratch)
    }

    pub(crate) fn put_layer_scratch(&mut self, scratch: LayerScratch) {
        self.layer_scratch = scratch;
    }

    /// One read of the socket itself. `None`: the stream has ended. An error queues the connection for closing and returns
    /// `Some(0)`.
    pub(crate) fn read_socket(&mut self, slot: ConnectionSlot, into: &mut [u8]) -> Option<usize> {
        let connection = &mut self.slots[slot.index()];
        let fd = connection.fd.as_ref()?;
        loop {
            match rustix::io::read(fd, &mut *into) {
                Ok(0) => return None,
                Ok(count) => {
                    // a short read means that the socket is empty, unless the peer has closed: then the end comes next
                    connection.readable = count == into.len() || connection.hangup;
                    self.bytes_received += count as u64;
                    self.traffic[slot.index()].received += count as u64;
                    return Some(count);
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => {
                    connection.readable = false;
                    connection.hangup = false;
                    return Some(0);
                }
                Err(errno) => {
                    connection.readable = false;
                    let close = Close::silent(Why::Transport(errno));
                    self.close_soon(slot, close);
                    return Some(0);
                }
            }
        }
    }

    pub(crate) const fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Takes the first `count_max` connections with output. The caller returns the list with
    /// [`Connections::put_back_dirty`].
    #[inline]
    pub(crate) fn take_dirty(&mut self, count_max: usize) -> Vec<ConnectionSlot> {
        let mut list = std::mem::take(&mut self.flushing);
        list.extend(self.dirty.drain(..self.dirty.len().min(count_max)));
        list
    }

    /// Takes back the list of [`Connections::take_dirty`], whose first `flushed` were written. The others go first next
    /// time.
    #[inline]
    pub(crate) fn put_back_dirty(&mut self, mut list: Vec<ConnectionSlot>, flushed: usize) {
        self.dirty.splice(..0, list.drain(..).skip(flushed));
        self.flushing = list;
    }

    /// Queues a connection for closing, which ends its decoding after the current packet. The first reason counts.
    pub(crate) fn close_soon(&mut self, slot: ConnectionSlot, close: Close) {
        let connection = &mut self[slot];
        if connection.stage != Stage::Free && !connection.closing {
            connection.closing = true;
            self.closing.push_back((self.key(slot), close));
        }
    }

    pub(crate) fn has_closing(&self) -> bool {
        !self.closing.is_empty()
    }

    pub(crate) fn pop_closing(&mut self) -> Option<(ConnectionKey, Close)> {
        self.closing.pop_front()
    }

    /// Undoes [`Connections::pop_closing`].
    pub(crate) fn put_back_closing(&mut self, key: ConnectionKey, close: Close) {
        self.closing.push_front((key, close));
    }

    /// Takes a connection off the list of those that are to be closed, and returns why it was there.
    pub(crate) fn take_closing(&mut self, slot: ConnectionSlot) -> Option<Close> {
        if !self[slot].closing {
            return None;
        }
        let key = self.key(slot);
        let at = self.closing.iter().position(|(due, _)| *due == key)?;
        self.closing.remove(at).map(|(_, close)| close)
    }

    /// Makes a paused connection ready, so that it checks again whether it may be read.
    #[inline]
    pub(crate) fn resume(&mut self, slot: ConnectionSlot) {
        if std::mem::take(&mut self[slot].paused) {
            self.make_ready(slot);
        }
    }

    pub(crate) fn assert_invariants(&self) {
        assert_eq!(self.traffic.len(), self.slots.len());
        assert_eq!(self.in_use().count(), self.count());
        assert!(
            self.free
                .iter()
                .all(|slot| self[*slot].stage == Stage::Free)
        );
        let ready: BTreeSet<_> = self.ready.iter().flatten().copied().collect();
        let dirty: BTreeSet<_> = self.dirty.iter().copied().collect();
        let mut leftover = 0;
        for slot in self.in_use() {
            let connection = &self[slot];
            assert!(
                !connection.ready || ready.contains(&slot),
                "a ready connection is on no list"
            );
            assert!(
                !connection.dirty || dirty.contains(&slot),
                "output would never be written"
            );
            leftover += connection.carry.memory_bytes();
        }
        assert!(leftover <= self.held_bytes, "read buffers are not counted");
    }
}

impl ops::Index<ConnectionSlot> for Connections {
    type Output = Connection;

    #[inline]
    fn index(&self, slot: ConnectionSlot) -> &Connection {
        &self.slots[slot.index()]
    }
}

impl ops::IndexMut<ConnectionSlot> for Connections {
    #[inline]
    fn index_mut(&mut self, slot: ConnectionSlot) -> &mut Connection {
        &mut self.slots[slot.index()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(connections: &mut Connections) -> ConnectionSlot {
        let fd = std::fs::File::open("/dev/null").expect("a descriptor");
        connections.add(Some(fd.into()), None, Peer::Unix, 0, 0, false)
    }

    #[test]
    fn an_event_of_an_earlier_connection_does_not_reach_the_next_in_its_slot() {
        let mut connections = Connections::new();
        let slot = add(&mut connections);
        let earlier = connections.key(slot);
        connections.remove(slot);
        assert_eq!(add(&mut connections), slot);
        connections.handle_event(earlier, EventFlags::IN);
        assert!(!connections.has_ready());
        connections.handle_event(connections.key(slot), EventFlags::IN);
        connections.handle_event(connections.key(slot), EventFlags::RDHUP);
        connections.assert_invariants();
        assert_eq!(connections.pop_ready(Queue::Opening), Some(slot));
        assert!(!connections.has_ready());
    }

    #[test]
    fn a_connected_client_does_not_wait_behind_new_connections() {
        let mut connections = Connections::new();
        let (new, connected) = (add(&mut connections), add(&mut connections));
        connections[connected].stage = Stage::Live;
        connections.make_ready(new);
        connections.make_ready(connected);
        assert_eq!(connections.pop_ready(Queue::Ordinary), Some(connected));
        assert_eq!(connections.pop_ready(Queue::Opening), Some(new));
    }

    #[test]
    fn output_that_a_turn_left_is_written_first_in_the_next() {
        let mut connections = Connections::new();
        let slots = [(); 3].map(|()| add(&mut connections));
        for slot in slots {
            connections.make_dirty(slot);
        }
        let list = connections.take_dirty(2);
        connections.put_back_dirty(list, 1);
        assert_eq!(connections.take_dirty(8), slots[1..]);
    }
}
