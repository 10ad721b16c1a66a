// SPDX-License-Identifier: Apache-2.0
//! Counts the entries of a queue, which itself knows only their bytes. Each count reads what has changed since the last.

use std::collections::VecDeque;
use std::ops::Range;

use super::disk::Disk;
use super::entry::Entry;
use super::queue::Queue;

const SEGMENT_BYTES: u64 = 256 << 10;
/// The buffer's thread does nothing else meanwhile, so one count reads no more than this. It estimates the rest.
const READ_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Consecutive, and each of whole chunks.
    segments: VecDeque<Segment>,
}

#[derive(Debug)]
struct Segment {
    offsets: Range<u64>,
    entries: u64,
}

impl Tally {
    pub(super) fn count(&mut self, queue: &Queue, disk: Option<&Disk>) -> u64 {
        let head = queue.head();
        self.segments.retain(|segment| segment.offsets.end > head);
        // the queue's last chunk may have grown
        self.segments.pop_back();
        if let Some(first) = self.segments.front_mut()
            && first.offsets.start < head
            && let Some(rest) = Segment::read(queue, disk, head..first.offsets.end)
        {
            *first = rest;
        }
        let mut end = self.segments.back().map_or(head, |last| last.offsets.end);
        let limit = queue.end().min(end + READ_BYTES_MAX);
        while end < limit
            && let Some(next) = Segment::read(queue, disk, end..limit.min(end + SEGMENT_BYTES))
        {
            end = next.offsets.end;
            self.segments.push_back(next);
        }
        let counted: u64 = self.segments.iter().map(|segment| segment.entries).sum();
        let scaled = u128::from(counted) * u128::from(queue.bytes());
        (scaled / u128::from(end - head).max(1)) as u64
    }
}

impl Segment {
    /// The chunks that begin within `offsets`. `None` if the disk fails.
    fn read(queue: &Queue, disk: Option<&Disk>, offsets: Range<u64>) -> Option<Self> {
        let (mut end, mut entries) = (offsets.start, 0);
        while end < offsets.end {
            let chunks = queue.read(end, disk, (offsets.end - end) as usize).ok();
            let chunks = chunks.filter(|chunks| !chunks.is_empty())?;
            entries += Entry::all(&chunks).count() as u64;
            end += chunks.len() as u64;
        }
        Some(Self {
            offsets: offsets.start..end,
            entries,
        })
    }
}
