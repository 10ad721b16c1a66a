// SPDX-License-Identifier: Apache-2.0
//! Versioned values under a key, such as the users of the HTTP interface and the placements of the stores.

use std::collections::BTreeMap;

use compact_str::CompactString;
use serde::{Deserialize, Serialize};

use super::{Machine, Refusal};

/// A replicated value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The index of the entry that last set the record.
    pub version: u64,
    /// Opaque to the cluster.
    pub value: Vec<u8>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Records {
    by_key: BTreeMap<CompactString, Record>,
    /// The highest version of any record.
    latest: u64,
}

impl Records {
    pub(super) fn remove(&mut self, key: &str) {
        self.by_key.remove(key);
    }

    pub(super) fn set(
        &mut self,
        index: u64,
        key: CompactString,
        value: Vec<u8>,
        replaces: u64,
    ) -> Result<(), Refusal> {
        let current = self.by_key.get(&key);
        // a proposal whose answer was lost may be applied twice, and its repeat must succeed
        let is_repeat = current.is_some_and(|record| record.value == value);
        if current.map_or(0, |record| record.version) != replaces && !is_repeat {
            return Err(Refusal::OtherVersion);
        }
        self.by_key.insert(
            key,
            Record {
                version: index,
                value,
            },
        );
        self.latest = index;
        Ok(())
    }
}

impl Machine {
    pub(crate) fn record(&self, key: &str) -> Option<&Record> {
        self.state.records.by_key.get(key)
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = (&CompactString, &Record)> {
        self.state.records.by_key.iter()
    }

    pub(crate) const fn latest_record_version(&self) -> u64 {
        self.state.records.latest
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;
    use crate::entry::{Entry, NodeId};
    use crate::level::ProtocolLevel;
    use crate::machine::Answer;

    #[test]
    fn a_record_is_set_only_from_its_latest_version_and_survives_a_snapshot() {
        let me = NodeId(NonZeroU64::MIN);
        let set = |value: u8, replaces| Entry::SetRecord {
            key: "k".into(),
            value: vec![value],
            replaces,
        };
        let mut machine = Machine::new(me);
        machine.apply(1, Entry::ProtocolLevel(ProtocolLevel::RECORDS));
        assert_eq!(machine.apply(2, set(1, 0)), Answer::Done);
        assert_eq!(
            machine.apply(3, set(2, 0)),
            Answer::Refused(Refusal::OtherVersion)
        );
        assert_eq!(machine.apply(4, set(2, 2)), Answer::Done);
        let restored = Machine::restore(me, &machine.snapshot(), None).expect("a snapshot");
        assert_eq!(
            restored.record("k"),
            Some(&Record {
                version: 4,
                value: vec![2]
            })
        );
    }
}
