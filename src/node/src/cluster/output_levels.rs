// SPDX-License-Identifier: Apache-2.0
//! Tells the other nodes which of this node's sinks, bridges and declared groups are tight or full, and learns the same of theirs.
//!
//! Each node has a Raft record, whose key is `outputs/` and its Raft id. The value is [`Levels`] as JSON, or empty while all are open.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corqtt_cluster::{NodeId, NodeRow, Proposer};
use corqtt_shards::outputs::{Level, Outputs, Pressure};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const FORMAT: u8 = 1;
/// A record has a level's position in this list.
const LEVELS: [Level; 3] = [Level::Open, Level::Tight, Level::Full];
const PERIOD: Duration = Duration::from_millis(50);
/// A further tenant of an output has the level of all tenants, which is full at the output's limit.
const TENANTS_MAX: usize = 64;
/// Bounds the names in a record.
const NAME_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Serialize, Deserialize)]
struct Levels {
    format: u8,
    /// The fields of each output's [`Pressure`].
    outputs: BTreeMap<String, (usize, usize, BTreeMap<String, usize>)>,
}

/// Spawns the tasks.
pub fn start(cluster: &Proposer, outputs: Arc<Outputs>) {
    cluster.spawn(publish(cluster.clone(), outputs.clone()));
    cluster.spawn(follow(cluster.clone(), outputs));
}

/// Compares with the record itself, so it also replaces what an earlier process has left.
async fn publish(cluster: Proposer, outputs: Arc<Outputs>) {
    let key = key(cluster.me());
    loop {
        let mut all = outputs.all();
        all.retain(|output| output.kind().subscribes());
        let value = encode((all.iter()).map(|output| (&**output.name(), output.pressure())));
        let record = cluster.record(&key);
        let (version, published) =
            record.map_or((0, Vec::new()), |record| (record.version, record.value));
        if value != published {
            // without a majority, the next period tries again
            let _ = cluster.set_record(&key, value, version).await;
        }
        match all.is_empty() {
            true => cluster.next_check().await,
            false => sleep(PERIOD).await,
        }
    }
}

async fn follow(cluster: Proposer, outputs: Arc<Outputs>) {
    let mut records = cluster.watch_records();
    loop {
        let mut merged = BTreeMap::<String, Pressure>::new();
        for member in cluster.status().members {
            let record = cluster.record(&key(member.row.node));
            let told = record.and_then(|record| decode(&record.value));
            let told = told.filter(|_| is_peer_with_queues(&cluster, &member.row));
            for (name, pressure) in told.into_iter().flatten() {
                merged.entry(name).or_default().merge(&pressure);
            }
        }
        outputs.set_remote(merged);
        tokio::select! {
            biased;
            changed = records.changed() => if changed.is_err() {
                return;
            },
            // for changes of the members
            () = cluster.next_check() => {}
        }
    }
}

/// A dead node's levels hold only until its queues have a new node, and not at all if they will get none.
fn is_peer_with_queues(cluster: &Proposer, member: &NodeRow) -> bool {
    let node = member.node;
    node != cluster.me()
        && (!member.is_dead || cluster.awaits_adoption(node) && !cluster.is_adopted(node))
}

fn key(node: NodeId) -> String {
    format!("outputs/{}", node.0)
}

fn encode<'a>(pressures: impl Iterator<Item = (&'a str, Pressure)>) -> Vec<u8> {
    let (mut outputs, mut name_bytes) = (BTreeMap::new(), 0);
    for (name, pressure) in pressures.filter(|(_, pressure)| *pressure != Pressure::default()) {
        let by_tenant = pressure.by_tenant.into_iter();
        let mut named = Vec::from_iter(by_tenant.map(|(tenant, level)| (tenant, level as usize)));
        named.sort_by_key(|(_, level)| Reverse(*level));
        named.truncate(TENANTS_MAX);
        name_bytes += name.len() + named.iter().map(|(tenant, _)| tenant.len()).sum::<usize>();
        if name_bytes <= NAME_BYTES_MAX {
            let (plain, tenants) = (pressure.plain as usize, pressure.tenants as usize);
            outputs.insert(
                name.to_owned(),
                (plain, tenants, BTreeMap::from_iter(named)),
            );
        }
    }
    if outputs.is_empty() {
        return Vec::new();
    }
    let levels = Levels {
        format: FORMAT,
        outputs,
    };
    serde_json::to_vec(&levels).expect("its keys are strings")
}

/// `None` for an empty record, and for one of another format.
fn decode(value: &[u8]) -> Option<BTreeMap<String, Pressure>> {
    let levels: Levels = serde_json::from_slice(value).ok()?;
    let level = |at: usize| LEVELS.get(at).copied().unwrap_or(Level::Full);
    let outputs = levels.outputs.into_iter();
    let pressures = outputs.map(|(name, (plain, tenants, named))| {
        let by_tenant = named.into_iter().map(|(tenant, at)| (tenant, level(at)));
        let pressure = Pressure {
            plain: level(plain),
            tenants: level(tenants),
            by_tenant: by_tenant.collect(),
        };
        (name, pressure)
    });
    (levels.format == FORMAT).then(|| pressures.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &[u8] = br#"{"format":1,"outputs":{"sink/a":[1,0,{"acme/1":2,"b/1":1}]}}"#;

    fn pressure(tenants: Level, named: &[(&str, Level)]) -> Pressure {
        let named = named
            .iter()
            .map(|(name, level)| ((*name).to_owned(), *level));
        Pressure {
            plain: Level::Tight,
            tenants,
            by_tenant: named.collect(),
        }
    }

    #[test]
    fn a_record_has_only_the_outputs_that_are_not_open() {
        let shared = pressure(
            Level::Open,
            &[("acme/1", Level::Full), ("b/1", Level::Tight)],
        );
        let all = [("sink/b", Pressure::default()), ("sink/a", shared.clone())];
        assert_eq!(encode(all.iter().cloned()), FORMAT_1);
        assert_eq!(decode(FORMAT_1), Some([("sink/a".into(), shared)].into()));
        assert!(encode(all.into_iter().take(1)).is_empty());
    }

    #[test]
    fn a_record_of_0_7_0_may_have_a_further_member() {
        let record = br#"{"format":1,"outputs":{"sink/a":[1,1,{}]},"trials":{"sink/a":7}}"#;
        let tight = pressure(Level::Tight, &[]);
        assert_eq!(decode(record), Some([("sink/a".into(), tight)].into()));
    }

    #[test]
    fn a_merge_lowers_the_level_of_no_tenant() {
        let one = pressure(Level::Open, &[("a/1", Level::Full), ("b/1", Level::Tight)]);
        for (other, wanted) in [
            (Level::Tight, &[("a/1", Level::Full)][..]),
            (Level::Full, &[]),
        ] {
            let both = [one.clone(), pressure(other, &[])];
            for first in 0..2 {
                let mut merged = both[first].clone();
                merged.merge(&both[1 - first]);
                assert_eq!(merged, pressure(other, wanted));
            }
        }
    }
}
