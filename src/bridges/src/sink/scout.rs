// SPDX-License-Identifier: Apache-2.0
//! Samples a sink's queue behind the refused messages that fill its window, since only a later message can prove those bad.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use corqtt_codec::Message;
use corqtt_shards::sinks::Stamped;
use corqtt_sinks::Entry;
use tokio::time::{Instant, timeout_at};
use xxhash_rust::xxh3::xxh3_64;

use crate::queue_reader::QueueReader;

/// How long one sample reads. The next one goes on from there.
const READING_MAX: Duration = Duration::from_secs(1);
const TOPICS_MAX: usize = 1024;
const BYTES_MAX: usize = 4 << 20;

pub(super) struct Scout {
    queue: QueueReader,
    sample: Vec<Entry>,
    /// The database has accepted a message of the sample, so that can judge further messages.
    is_proven: bool,
}

impl Scout {
    pub(super) const fn new(queue: QueueReader) -> Self {
        Self {
            queue,
            sample: Vec::new(),
            is_proven: false,
        }
    }

    /// The newest message of each topic in the next part of the queue, oldest first. They stay queued.
    pub(super) async fn sample(&mut self) -> &[Entry] {
        if !self.is_proven {
            let (mut newest, deadline) = (Newest::default(), Instant::now() + READING_MAX);
            while let Ok(Some(page)) = timeout_at(deadline, self.queue.next_page()).await {
                for queued in page.messages {
                    if let Some(message) = queued.message {
                        newest.add(queued.seq, message);
                    }
                }
            }
            if !newest.by_topic.is_empty() {
                self.sample = newest.into_entries();
            }
        }
        &self.sample
    }

    pub(super) const fn set_proven(&mut self, is_proven: bool) {
        self.is_proven = is_proven;
    }

    /// The sink has moved on, and may have passed the sample.
    pub(super) fn reset(&mut self) {
        self.queue.rewind();
        (self.sample, self.is_proven) = (Vec::new(), false);
    }
}

#[derive(Default)]
struct Newest {
    by_topic: HashMap<u64, (u64, Arc<Message>)>,
    bytes: usize,
}

impl Newest {
    fn add(&mut self, seq: u64, message: Arc<Message>) {
        // later messages are worth more, since their publishers may have been mended
        if self.by_topic.len() >= TOPICS_MAX || self.bytes >= BYTES_MAX {
            *self = Self::default();
        }
        let topic = Stamped::read(&message.properties).map_or("", |stamp| stamp.topic);
        let key = xxh3_64(topic.as_bytes());
        self.bytes += message.size();
        if let Some((_, older)) = self.by_topic.insert(key, (seq, message)) {
            self.bytes -= older.size();
        }
    }

    fn into_entries(self) -> Vec<Entry> {
        let (mut all, mut arena) = (Vec::from_iter(self.by_topic.into_values()), BytesMut::new());
        all.sort_unstable_by_key(|(seq, _)| *seq);
        all.iter()
            .map(|(_, message)| Entry::new(&message.properties, &message.payload, &mut arena))
            .collect()
    }
}
