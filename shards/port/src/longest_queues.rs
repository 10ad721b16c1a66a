// SPDX-License-Identifier: Apache-2.0
//! The longest stored queues of a shard or a node, which the warning about `queued-bytes` names.

use std::fmt;

use corqtt_codec::namespace;

const QUEUES_MAX: usize = 3;
/// A client id can have 64 KiB, which no log line should.
const SHOWN_CHARS_MAX: usize = 128;

/// The sizes (bytes) and client ids of the longest queues, the longest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LongestQueues(Vec<(u64, Box<str>)>);

impl LongestQueues {
    /// Keeps the queue if it is among the longest so far. The parts of a group's backlog have one name, and add up.
    pub fn offer(&mut self, client_id: &str, mut bytes: u64) {
        if let Some(at) = self.0.iter().position(|(_, known)| **known == *client_id) {
            bytes += self.0.remove(at).0;
        }
        let rank = self.0.partition_point(|(other, _)| *other >= bytes);
        if bytes > 0 && rank < QUEUES_MAX {
            self.0.truncate(QUEUES_MAX - 1);
            self.0.insert(rank, (bytes, client_id.into()));
        }
    }

    pub fn merge(&mut self, other: &Self) {
        for (bytes, client_id) in &other.0 {
            self.offer(client_id, *bytes);
        }
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// For example `logger (3.0 MiB), meter of tenant acme (2.5 KiB)`.
impl fmt::Display for LongestQueues {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (rank, (bytes, client_id)) in self.0.iter().enumerate() {
            let (namespace, id) = namespace::split_id(client_id);
            let shown: String = id.chars().take(SHOWN_CHARS_MAX).collect();
            let separator = if rank == 0 { "" } else { ", " };
            let ellipsis = if shown.len() < id.len() { "…" } else { "" };
            write!(to, "{separator}{}{ellipsis}", shown.escape_debug())?;
            if let Some(namespace) = namespace {
                write!(to, " of tenant {}", namespace::tenant(namespace))?;
            }
            let (unit, shift) = match bytes.ilog2() {
                ..20 => ("KiB", 10),
                20..30 => ("MiB", 20),
                _ => ("GiB", 30),
            };
            write!(to, " ({:.1} {unit})", *bytes as f64 / f64::from(1 << shift))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_three_longest_queues_of_all_shards_are_named() {
        let (mut one, mut other) = (LongestQueues::default(), LongestQueues::default());
        one.offer("empty", 0);
        assert!(one.is_empty());
        one.offer("short", 100);
        one.offer("a\nb", 1 << 20);
        other.offer("a\nb", 2 << 20);
        other.offer(&namespace::qualify_id(&namespace::of("acme", 1), "m"), 2560);
        other.offer(&"ä".repeat(1000), 1 << 30);
        one.merge(&other);
        let cut = "ä".repeat(SHOWN_CHARS_MAX);
        assert_eq!(
            one.to_string(),
            format!("{cut}… (1.0 GiB), a\\nb (3.0 MiB), m of tenant acme (2.5 KiB)")
        );
    }
}
