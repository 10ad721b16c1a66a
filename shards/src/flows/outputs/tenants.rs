// SPDX-License-Identifier: Apache-2.0
//! Finds out which tenants have the bytes in the queue of a shared output.

use corqtt_codec::{MessageRef, namespace};
use corqtt_port::bridge::Event;
use corqtt_session::SessionKind;

use crate::groups::home::Job;
use crate::observe::probe::QueuePage;
use crate::outputs::Chunk;
use crate::outputs::census::{Census, Step};
use crate::shard::Shard;
use crate::sinks::Stamped;
use crate::slot::SessionSlot;

impl Shard {
    /// Counts a message that joins an output's queue for its tenants.
    pub(super) fn note_tenants(&self, session: SessionSlot, message: &MessageRef<'_>) {
        let output = self.outputs.output_of(session);
        if let Some(output) = output.filter(|output| output.is_shared()) {
            let kind = self.sessions[session].session.kind();
            for_each_entry(kind, message, |tenant, bytes| {
                if let Some(tenant) = tenant {
                    output.note_tenant(tenant, output.weight(bytes));
                }
            });
        }
    }

    /// Counts the queues that were restored or have moved here, one after the other.
    pub(super) fn continue_census(&mut self) {
        while let Some(mut census) = self.outputs.take_census().or_else(|| self.begin_census()) {
            let session = census.session();
            match census.poll() {
                Step::Read(from, reply_to) => {
                    let client_id = self.sessions[session].client_id();
                    self.read_queue(client_id, from, reply_to);
                }
                Step::Count(page) => self.count_page(&mut census, &page),
                Step::Wait => return self.outputs.put_census(census),
                Step::Done => {
                    self.outputs.finish_census(&census);
                    continue;
                }
            }
            self.outputs.put_census(census);
        }
    }

    fn begin_census(&mut self) -> Option<Census> {
        // until then a restored queue may lack its stored range
        while self.lifecycle.is_open()
            && let Some(session) = self.outputs.pop_uncounted()
        {
            let size = self.outputs.size_of(session);
            let is_shared = self.outputs.output_of(session)?.is_shared();
            if is_shared && size.count > 0 && self.node.tenants().count() > 0 {
                let last_seq = self.sessions[session].session.last_seq();
                return Some(Census::new(session, size, last_seq));
            }
        }
        None
    }

    fn count_page(&self, census: &mut Census, page: &QueuePage) {
        let kind = self.sessions[census.session()].session.kind();
        let mut sample = Vec::new();
        for message in page.messages.iter().filter_map(|of| of.message.as_deref()) {
            for_each_entry(kind, &message.as_ref(), |tenant, bytes| {
                sample.push((tenant.map(str::to_owned), bytes));
            });
        }
        let first_seq = page.messages.iter().map(|message| message.seq).min();
        census.handle_page(first_seq.unwrap_or(0), page.next, sample);
    }
}

/// Gives `each` the tenant and the size of every event of a chunk, or else of the message itself.
fn for_each_entry(
    kind: SessionKind,
    message: &MessageRef<'_>,
    mut each: impl FnMut(Option<&str>, usize),
) {
    let tenant = match kind {
        SessionKind::Sink => Stamped::read(message.properties).and_then(|stamp| stamp.namespace()),
        SessionKind::Spool => match Chunk::read(message) {
            Some(chunk) => {
                let events = Event::all(chunk.entries);
                return events.for_each(|(event, bytes)| each(event.namespace(), bytes.len()));
            }
            // the only lists of a shared output are a webhook's, whose values begin with their client's id
            None => postcard::take_from_bytes::<&str>(message.payload.bytes)
                .ok()
                .and_then(|(client_id, _)| namespace::split_id(client_id).0),
        },
        _ => namespace::split_topic(Job::of_entry(*message, &[]).message.topic.as_str()).0,
    };
    each(tenant, message.size());
}
