// SPDX-License-Identifier: Apache-2.0
//! The room of dead letters. Those of an output take up to half of its share, and all others have one common room.

use std::sync::Arc;

use corqtt_codec::{TopicFilter, namespace};
use corqtt_session::QueueFull;

use super::directory::Layout;
use super::letter::{List, source_of_group};
use super::output::{Output, OutputKind, UNLIMITED};

/// The common room if nothing has given it a limit.
const COMMON_BYTES: u64 = 64 << 20;

/// The letters that count against one limit, as of one moment.
#[derive(Debug)]
pub struct LetterRoom {
    /// The output whose share they take. For the common room it is that of the dead letters.
    pub output: Arc<Output>,
    /// The lists that are not empty, each with its bytes.
    pub lists: Vec<(Arc<str>, u64)>,
    pub bytes: u64,
    pub bytes_max: u64,
    /// How the names of its lists begin.
    source: String,
}

impl LetterRoom {
    /// Adds each list to its room. `letters` is the output that stores them all, and its own room is the last.
    pub(super) fn fill(rooms: &mut [Self], letters: &Output) {
        letters.with_lanes(Layout::List, |lanes| {
            for (lane, spools) in lanes {
                let bytes = spools.iter().map(|spool| spool.size.bytes).sum();
                let at = Self::position(rooms, &lane.name);
                rooms[at].lists.push((lane.name.clone(), bytes));
                rooms[at].bytes += bytes;
            }
        });
    }

    /// Where a list belongs among all rooms, of which the common one is the last.
    #[must_use]
    pub fn position(rooms: &[Self], list: &str) -> usize {
        let list = List::of(list);
        let own = rooms.iter().position(|room| room.has(list));
        own.unwrap_or(rooms.len() - 1)
    }

    /// Whether its oldest letters make room for new ones.
    #[must_use]
    pub fn drops(&self) -> bool {
        self.output.queue_full() == QueueFull::DropOldest
    }

    /// Whether a letter of this size may be stored now. An empty room takes any, so that a large message blocks no queue for good.
    /// A room that drops has a quarter more, since it is trimmed only afterwards.
    #[must_use]
    pub fn takes(&self, bytes: u64) -> bool {
        let spare = if self.drops() { self.bytes_max / 4 } else { 0 };
        self.bytes == 0 || self.bytes + bytes <= self.bytes_max + spare
    }

    /// 1 when it is full.
    #[must_use]
    pub fn used_part(&self) -> f64 {
        self.bytes as f64 / self.bytes_max.max(1) as f64
    }

    pub(super) fn empty(output: &Arc<Output>, bytes_max: u64) -> Self {
        let source = match group_of(output) {
            Some(filter) => {
                source_of_group(TopicFilter::trusted(filter).group().unwrap_or_default())
            }
            None => output.name().to_string(),
        };
        Self {
            bytes_max: match bytes_max {
                UNLIMITED.. => COMMON_BYTES,
                _ => bytes_max,
            },
            output: output.clone(),
            lists: Vec::new(),
            bytes: 0,
            source,
        }
    }

    fn has(&self, list: List<'_>) -> bool {
        if self.output.kind() == OutputKind::Kafka {
            return list.source.starts_with("kafka/");
        }
        // tenants may give their groups one name
        list.source == self.source
            && (group_of(&self.output).and_then(namespace::of_subject))
                .is_none_or(|tenant| tenant == list.owner)
    }
}

/// The qualified filter of a declared group.
fn group_of(output: &Output) -> Option<&str> {
    let (_, filter) = output.name().split_once('/')?;
    (output.kind() == OutputKind::Group).then_some(filter)
}
