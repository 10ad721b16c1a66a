// SPDX-License-Identifier: Apache-2.0
//! The shard's epoll set and its timer descriptor.

use std::mem::MaybeUninit;

use rustix::event::epoll;

/// Events taken from the kernel in a turn.
pub(super) const EVENTS_MAX: usize = 512;
pub(super) const KEY_INBOX: u64 = u64::MAX;
pub(super) const KEY_TIMER: u64 = u64::MAX - 1;
pub(crate) const KEY_LISTENER: u64 = u64::MAX - 1024;
const _: () = assert!(size_of::<MaybeUninit<epoll::Event>>() <= 16);
