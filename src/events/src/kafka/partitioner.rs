// SPDX-License-Identifier: Apache-2.0
//! Chooses the partition of a record, with the results of comqtt's balancers.

use super::config::{Balancer, Config};
use super::record::{self, Item};

/// The state of the balancers for one Kafka topic.
#[derive(Debug, Default)]
pub(super) struct Partitioner {
    turn: usize,
    /// Bytes that each partition got so far.
    bytes: Vec<u64>,
}

impl Partitioner {
    /// Gives the item one of `count` partitions, which is above 0, and returns its index.
    pub(super) fn assign(&mut self, item: &Item<'_, '_>, config: &Config, count: usize) -> usize {
        let index = self.choose(item, config, count);
        item.partition.set(index as i32);
        index
    }

    fn choose(&mut self, item: &Item<'_, '_>, config: &Config, count: usize) -> usize {
        let hash = match (config.balancer, config.keeps_order) {
            (Balancer::Crc32, _) => crc32,
            (Balancer::Fnv, _) | (_, true) => fnv,
            (Balancer::RoundRobin, false) => return self.next_in_turn(count),
            (Balancer::LeastBytes, false) => {
                let bytes = record::record(item, config).bytes();
                return self.least_loaded(bytes as u64, count);
            }
        };
        let has_own_key = item.route.is_some_and(|route| route.key.is_some());
        if config.keeps_order && !has_own_key {
            hash(item.entry.client_id.as_bytes(), count)
        } else {
            hash(&record::key(item), count)
        }
    }

    const fn next_in_turn(&mut self, count: usize) -> usize {
        let partition = self.turn % count;
        self.turn = partition + 1;
        partition
    }

    fn least_loaded(&mut self, bytes: u64, count: usize) -> usize {
        if self.bytes.len() != count {
            // a new partition would otherwise get everything until it has caught up
            self.bytes = vec![0; count];
        }
        let partition = (0..count).min_by_key(|at| self.bytes[*at]).unwrap_or(0);
        self.bytes[partition] += bytes;
        partition
    }
}

/// 32-bit FNV-1a read as a signed number; the remainder without its sign.
fn fnv(key: &[u8], count: usize) -> usize {
    let hash = key.iter().fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193)
    });
    hash.cast_signed().unsigned_abs() as usize % count
}

fn crc32(key: &[u8], count: usize) -> usize {
    crc32fast::hash(key) as usize % count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hashes_choose_comqtts_partitions() {
        assert_eq!(fnv(b"c1", 10), 9);
        assert_eq!(crc32(b"c1", 10), 7);
        // 0xe40c292c, which is -468965076 with a sign and 3826002220 without
        assert_eq!(fnv(b"a", 10), 6);
    }

    #[test]
    fn least_bytes_starts_anew_when_partitions_are_added() {
        let mut partitioner = Partitioner::default();
        let sizes = [(100, 2), (10, 2), (10, 2), (10, 3), (10, 3), (10, 3)];
        let chosen = sizes.map(|(bytes, count)| partitioner.least_loaded(bytes, count));
        assert_eq!(chosen, [0, 1, 1, 0, 1, 2]);
    }
}
