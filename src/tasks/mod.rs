// SPDX-License-Identifier: Apache-2.0
//! Lets Tokio tasks wait for blocking work and for mailboxes.

pub(crate) mod blocking;
pub(crate) mod polled;
