// SPDX-License-Identifier: Apache-2.0
//! Requests for pages of retained messages between shards, in order with their streams.

use std::collections::VecDeque;

use corqtt_codec::TopicFilter;
use corqtt_port::routes::{Batch, RetainedAsk, RetainedPage};

use crate::retained::pages::{AskOrPage, Late};
use crate::retained::paging::{PAGE_ENTRIES, page_work};
use crate::shard::Shard;
use crate::shard::message::ToShard;

impl Shard {
    /// What other shards sent waits for a large fan-out, and with it what they retain here.
    pub(super) fn is_behind(&self) -> bool {
        // nothing of its own lane is to be retained
        let others = self.deferred.iter().enumerate();
        let mut others = others.filter(|(from, _)| *from != usize::from(self.me.0));
        others.any(|(_, batches)| !batches.is_empty())
    }

    /// Somebody asks for a page: it has what came here before.
    pub(crate) fn ask_retained(&mut self, ask: RetainedAsk) {
        if self.is_behind() {
            self.set_aside(AskOrPage::Ask(ask));
        } else {
            self.answer_retained(ask);
        }
    }

    fn set_aside(&mut self, what: AskOrPage) {
        let last = |(from, batches): (usize, &VecDeque<(Batch, usize)>)| {
            let (batch, _) = batches.back()?;
            Some((from, batch.first + batch.items.len() as u64 - 1))
        };
        let behind = self.deferred.iter().enumerate().filter_map(last).collect();
        self.late.push(Late { what, behind });
    }

    /// Those whose turn has come.
    pub(crate) fn handle_late(&mut self) {
        let mut all = std::mem::take(&mut self.late).into_iter();
        let mut left = Vec::new();
        for late in all.by_ref() {
            let is_done = |(from, item): &(usize, u64)| self.marked[*from].upto >= *item;
            if !late.behind.iter().all(is_done) {
                left.push(late);
                continue;
            }
            match late.what {
                AskOrPage::Ask(ask) => self.answer_retained(ask),
                AskOrPage::Page(page) => self.take_page(page),
            }
            if self.work <= 0 || self.is_late() {
                break;
            }
        }
        left.extend(all);
        self.late = left;
    }

    fn answer_retained(&mut self, ask: RetainedAsk) {
        let RetainedAsk {
            reply_to,
            subscription,
            filter,
            mut cursor,
        } = ask;
        let mut messages = Vec::new();
        let parsed = TopicFilter::trusted(&filter);
        let finished = self.retained.page(
            parsed,
            &mut cursor,
            PAGE_ENTRIES,
            self.now.wall_ms,
            &mut messages,
        );
        self.work -= page_work(parsed);
        let next = (!finished).then_some(cursor);
        let page = RetainedPage {
            from: self.me,
            subscription,
            messages,
            next,
        };
        if reply_to == self.me {
            self.take_page(page);
        } else {
            // what is on its way there comes live before the page that has it too, which skips it then
            self.flush_streams();
            self.lanes[usize::from(reply_to.0)].send(ToShard::RetainedPage(page));
        }
    }

    /// A page of another shard came. What it sent before goes first: the page has that too, and something newer perhaps.
    pub(crate) fn handle_retained_page(&mut self, page: RetainedPage) {
        if self.is_behind() {
            self.set_aside(AskOrPage::Page(page));
        } else {
            self.take_page(page);
        }
    }

    fn take_page(&mut self, page: RetainedPage) {
        let Some(slot) = self.connections.find(page.subscription.connection) else {
            return;
        };
        if let Some(pages) = self.pages.get_mut(&slot)
            && let Some(paging) = pages.expecting(page.subscription.number)
        {
            paging.add(page.messages, page.next);
            self.wake_pages(slot);
        }
    }
}
