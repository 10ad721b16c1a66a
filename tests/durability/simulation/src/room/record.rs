// SPDX-License-Identifier: Apache-2.0
//! What the clients have seen.

use std::collections::BTreeSet;

pub(super) const QUOTA_EXCEEDED: u8 = 0x97;

#[derive(Debug, Default)]
pub(super) struct Record {
    /// By the number in their payloads.
    pub(super) messages: Vec<Message>,
    /// The answers of 0x97 that have yet to be checked.
    pub(super) refusals: Vec<Refusal>,
}

#[derive(Debug)]
pub(super) struct Message {
    pub(super) topic: &'static str,
    pub(super) sent_ms: u64,
    /// The reason code of its PUBACK or PUBREC.
    pub(super) answer: Option<u8>,
    /// The receivers that have got it: see `Role::receiver`.
    pub(super) reached: BTreeSet<&'static str>,
}

impl Message {
    pub(super) fn is_acknowledged(&self) -> bool {
        self.answer.is_some_and(|reason| reason < 0x80)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    NewSession,
    /// A CONNECT of a client that has a session.
    Resume,
    Subscribe,
    Publish,
}

#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) client_id: String,
    pub(super) request: Request,
    pub(super) asked_ms: u64,
}
