// SPDX-License-Identifier: Apache-2.0
//! What the process needs from the operating system and from systemd.

pub(crate) mod memory;
pub mod notify;
pub(crate) mod random;
pub(crate) mod restart;
pub(crate) mod signals;
