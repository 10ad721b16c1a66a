// SPDX-License-Identifier: Apache-2.0
//! How much a turn may do, in units of work and in time.

/// Packets and deliveries of a turn; at some 50 to 100 ns each this is well below a millisecond.
pub(crate) const WORK_MAX: i64 = 8_000;
/// The part of a turn that goes to connections in the middle of a large packet: some 512 KiB, and what comes of them.
pub(crate) const BULK_WORK: i64 = 2_000;
/// The same in time, but for the last packet.
pub(crate) const BULK_NS: u64 = 100_000;
/// What is counted in work or sockets costs several times as much when the kernel has to wake whoever waits at the other
/// end, or on a slow machine: each half of a turn, taking in and giving out, also ends when it has lasted this long.
pub(crate) const HALF_TURN_NS: u64 = 500_000;
/// Sockets written to, or timers, between two looks at the clock.
pub(crate) const STEPS_PER_LOOK: usize = 8;
/// Small steps between two looks at the clock: items of another shard, retained messages.
pub(crate) const SMALL_STEPS_PER_LOOK: usize = 32;
/// What one connection is worth between two looks at the clock.
pub(crate) const WORK_PER_LOOK: i64 = 256;
/// What closing a connection costs, in packets or deliveries: mostly the kernel's part.
pub(crate) const CLOSE_WORK: i64 = 128;
/// The same for a topic or a filter: it is compared, hashed or copied.
pub(crate) const NAME_BYTES_PER_WORK: usize = 256;
