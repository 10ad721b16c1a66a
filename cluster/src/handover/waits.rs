// SPDX-License-Identifier: Apache-2.0
//! Counts the clients that wait here for their sessions although the tables show them connected to their holder. Many of them
//! are evidence that the holder has failed.

use std::collections::BTreeMap;
use std::sync::Mutex;

use compact_str::CompactString;
use corqtt_port::locks::lock;

use crate::entry::NodeId;

/// By holder and client id, the number of open waits. A client that gives up and comes again has several.
#[derive(Debug, Default)]
pub(super) struct Waits(Mutex<BTreeMap<NodeId, BTreeMap<CompactString, u32>>>);

/// Ends a wait when it is dropped.
pub(super) struct Wait<'a> {
    waits: &'a Waits,
    holder: NodeId,
    client_id: &'a str,
}

impl Waits {
    pub(super) fn begin<'a>(&'a self, holder: NodeId, client_id: &'a str) -> Wait<'a> {
        let mut holders = lock(&self.0);
        let clients = holders.entry(holder).or_default();
        *clients.entry(client_id.into()).or_default() += 1;
        Wait {
            waits: self,
            holder,
            client_id,
        }
    }

    pub(super) fn clients_of(&self, holder: NodeId) -> usize {
        lock(&self.0).get(&holder).map_or(0, BTreeMap::len)
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let mut holders = lock(&self.waits.0);
        let clients = holders.entry(self.holder).or_default();
        match clients.get_mut(self.client_id) {
            Some(count @ 2..) => *count -= 1,
            _ => _ = clients.remove(self.client_id),
        }
        if clients.is_empty() {
            holders.remove(&self.holder);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;

    #[test]
    fn a_client_counts_once_and_only_while_it_waits() {
        let (waits, holder) = (Waits::default(), NodeId(NonZeroU64::MIN));
        let mut open = Vec::from(["a", "b", "a"].map(|client_id| waits.begin(holder, client_id)));
        assert_eq!(waits.clients_of(NodeId(NonZeroU64::MAX)), 0);
        for count in [2, 2, 1, 0] {
            assert_eq!(waits.clients_of(holder), count);
            open.pop();
        }
    }
}
