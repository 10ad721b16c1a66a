// SPDX-License-Identifier: Apache-2.0
//! Deprecated aliases for the names of release 0.2.0. Nothing else in the workspace uses them.

use std::sync::Arc;

use corqtt_codec::Message;

use crate::{AckKey, Changes, Effect, Frame, Outgoing, Receipt, Session, TransferredMessage};

#[deprecated(note = "renamed to `TransferredMessage`")]
pub use crate::transfer::TransferredMessage as Carried;

impl Session {
    #[deprecated(note = "renamed to `transferred_messages`")]
    pub fn carried(&self) -> impl Iterator<Item = TransferredMessage> {
        self.transferred_messages()
    }

    #[deprecated(note = "renamed to `restore_transferred`")]
    pub fn take_carried(&mut self, carried: TransferredMessage) {
        self.restore_transferred(carried);
    }

    #[deprecated(note = "renamed to `set_durable`")]
    pub const fn keep(&mut self) {
        self.set_durable();
    }

    #[deprecated(note = "renamed to `is_durable`")]
    #[must_use]
    pub const fn is_kept(&self) -> bool {
        self.is_durable()
    }

    #[deprecated(note = "renamed to `has_changes`")]
    #[must_use]
    pub const fn has_news(&self) -> bool {
        self.has_changes()
    }

    #[deprecated(note = "renamed to `take_changes`")]
    pub fn take_news(&mut self) -> (Changes, Vec<Effect>, Vec<Receipt>) {
        self.take_changes()
    }

    #[deprecated(note = "renamed to `answers_pending`")]
    #[must_use]
    pub fn answers_owed(&self, key: AckKey) -> u16 {
        self.answers_pending(key)
    }

    #[deprecated(note = "renamed to `await_more`")]
    pub fn owe_more(&mut self, key: AckKey, answers: u16) -> bool {
        self.await_more(key, answers)
    }
}

impl<'a> Outgoing<'a> {
    #[deprecated(note = "renamed to `shared`")]
    #[must_use]
    pub fn kept(message: &'a Arc<Message>, frame: &'a mut Frame) -> Self {
        Self::shared(message, frame)
    }

    #[deprecated(note = "renamed to `share`")]
    pub fn keep(&mut self) -> Arc<Message> {
        self.share()
    }
}
