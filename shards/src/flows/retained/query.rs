// SPDX-License-Identifier: Apache-2.0
//! Requests for pages of retained messages between shards, in order with their streams.

use corqtt_codec::TopicFilter;
use corqtt_port::routes::{RetainedAsk, RetainedPage};
use corqtt_topics::ShardId;

use crate::flows::retained::paging::{PAGE_ENTRIES, page_work};
use crate::mqtt::held_wills::HeldWills;
use crate::retained::pages::{AskOrPage, Late};
use crate::shard::Shard;

impl Shard {
    /// Whether batches from other shards or peers still wait to be handled. They may carry messages to retain here.
    pub(super) fn is_behind(&self) -> bool {
        // the shard's stream to itself carries nothing to retain
        self.inbound
            .last_deferred()
            .any(|(from, _)| from != self.me)
    }

    /// Answers a request for a page, after the stream items that arrived before it.
    pub(crate) fn ask_retained(&mut self, ask: RetainedAsk) {
        if self.is_behind() {
            self.set_aside(AskOrPage::Ask(ask));
        } else {
            self.answer_retained(ask);
        }
    }

    fn set_aside(&mut self, what: AskOrPage) {
        let behind = self.inbound.last_deferred().collect();
        self.pages.push_late(Late { what, behind });
    }

    /// Handles the requests and pages whose earlier stream items have been handled.
    pub(crate) fn handle_late(&mut self) {
        let mut all = self.pages.take_late().into_iter();
        let mut left = Vec::new();
        for late in all.by_ref() {
            let is_done = |&(from, item): &(ShardId, u64)| self.inbound.has_handled(from, item);
            if !late.behind.iter().all(is_done) {
                left.push(late);
                continue;
            }
            match late.what {
                AskOrPage::Ask(ask) => self.answer_retained(ask),
                AskOrPage::Page(page) => self.take_page(page),
            }
            if self.budget.is_spent() || self.budget.is_late() {
                break;
            }
        }
        left.extend(all);
        self.pages.put_late(left);
    }

    fn answer_retained(&mut self, ask: RetainedAsk) {
        let reply_to = ask.reply_to;
        let page = match HeldWills::is_key(ask.subscription) {
            true => self.page_for_held_will(&ask),
            false => self.next_page(ask),
        };
        if reply_to == self.me {
            // a later batch may have paused between a retained message and its live copy
            self.handle_retained_page(page);
        } else {
            self.outbound.send_page(reply_to, page);
        }
    }

    fn next_page(&mut self, ask: RetainedAsk) -> RetainedPage {
        let mut cursor = ask.cursor;
        let mut messages = Vec::new();
        let parsed = TopicFilter::trusted(&ask.filter);
        let finished = self.retained.page(
            parsed,
            &mut cursor,
            PAGE_ENTRIES,
            self.now.wall_ms,
            &mut messages,
        );
        self.budget.spend(page_work(parsed));
        let next = (!finished).then_some(cursor);
        RetainedPage {
            from: self.me,
            subscription: ask.subscription,
            messages,
            next,
        }
    }

    /// Takes a page from any shard, this one included, after the stream items that arrived before it. The page may repeat the
    /// messages of those items, or have newer ones for their topics.
    pub(crate) fn handle_retained_page(&mut self, page: RetainedPage) {
        if self.is_behind() {
            self.set_aside(AskOrPage::Page(page));
        } else {
            self.take_page(page);
        }
    }

    fn take_page(&mut self, page: RetainedPage) {
        if HeldWills::is_key(page.subscription) {
            return self.decide_held_will(&page);
        }
        let Some(slot) = self.connections.find(page.subscription.connection) else {
            return;
        };
        if let Some(pages) = self.pages.get_mut(slot)
            && let Some(paging) = pages.expecting(page.subscription.number)
        {
            paging.add(page.messages, page.next);
            self.wake_pages(slot);
        }
    }
}
