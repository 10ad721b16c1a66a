// SPDX-License-Identifier: Apache-2.0
//! Which spools an output has on this node. The shards keep that up to date for the readers on other threads.

use std::collections::BTreeMap;
use std::iter::Sum;
use std::sync::Arc;

use corqtt_session::SpoolName;

/// How a lane's messages are numbered and removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Layout {
    /// [Chunks](super::Chunk), which leave from the front. A sequence number counts the entries so far.
    Log,
    /// Single values, which leave in any order. A sequence number is the value's id.
    List,
}

/// A part of an output's queue that keeps its order, and that no other part holds up.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lane {
    pub layout: Layout,
    pub name: Arc<str>,
}

impl Lane {
    #[must_use]
    pub fn new(layout: Layout, name: &str) -> Self {
        Self {
            layout,
            name: name.into(),
        }
    }

    /// The id of a new spool of this lane.
    pub(crate) fn spool_id(&self, output: &str, stamp: u64, random: u32) -> String {
        let name = SpoolName {
            output,
            is_list: self.layout == Layout::List,
            lane: &self.name,
        };
        name.id(stamp, random)
    }

    /// The output and the lane of the spool with this id.
    pub(crate) fn of_spool(client_id: &str) -> Option<(&str, Self)> {
        let name = SpoolName::of(client_id)?;
        let layout = match name.is_list {
            true => Layout::List,
            false => Layout::Log,
        };
        Some((name.output, Self::new(layout, name.lane)))
    }
}

/// A number of messages or events, and the room that they take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub count: u64,
    pub bytes: u64,
}

impl Sum for Size {
    fn sum<I: Iterator<Item = Self>>(sizes: I) -> Self {
        sizes.fold(Self::default(), |sum, size| Self {
            count: sum.count + size.count,
            bytes: sum.bytes + size.bytes,
        })
    }
}

/// A spool that is not empty, as of its shard's last turn.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Spool {
    pub id: Arc<str>,
    pub shard: usize,
    /// Otherwise it ends with the process.
    pub is_stored: bool,
    /// No message has a lower sequence number than `first_seq`, or a higher one than `last_seq`.
    pub first_seq: u64,
    pub last_seq: u64,
    /// A reader of a log takes nothing above this sequence number yet.
    pub readable_seq: u64,
    pub size: Size,
    /// The time of a log's oldest entry (ms since 1970), once that has been read.
    pub oldest_ms: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Directory(BTreeMap<Lane, Vec<Spool>>);

impl Directory {
    /// A spool without messages leaves the directory, and so does a lane without spools.
    pub(super) fn update(&mut self, lane: &Lane, spool: Spool) {
        let spools = self.0.entry(lane.clone()).or_default();
        spools.retain(|known| known.id != spool.id);
        if spool.size.bytes > 0 {
            spools.push(spool);
        } else if spools.is_empty() {
            self.0.remove(lane);
        }
    }

    pub(super) fn spools(&self, lane: &Lane) -> &[Spool] {
        self.0.get(lane).map_or(&[], Vec::as_slice)
    }

    pub(super) fn lanes(&self, layout: Layout) -> impl Iterator<Item = (&Lane, &[Spool])> {
        let lanes = self.0.range(Lane::new(layout, "")..);
        let lanes = lanes.take_while(move |(lane, _)| lane.layout == layout);
        lanes.map(|(lane, spools)| (lane, spools.as_slice()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_names_its_output_and_lane() {
        let lane = Lane::new(Layout::List, "sink/a acme/1");
        let id = lane.spool_id("dead-letters", 0xab, 0xc);
        assert_eq!(
            id,
            "$bridge:$spool-1-00000000000000ab0000000c list dead-letters sink/a acme/1"
        );
        assert_eq!(Lane::of_spool(&id), Some(("dead-letters", lane)));
        let default = Lane::new(Layout::Log, "");
        assert_eq!(
            Lane::of_spool(&default.spool_id("kafka", 1, 2)),
            Some(("kafka", default))
        );
    }
}
