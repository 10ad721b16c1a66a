// SPDX-License-Identifier: Apache-2.0
//! The rounds that a CONNECT or SUBSCRIBE waits for, while its node's share of a quota has no room.

use std::sync::Arc;

use corqtt_port::tenants::Quota;

use super::tenant::Tenant;

/// The numbers of a packet's first and last round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AwaitedRounds {
    first: u64,
    last: u64,
}

impl AwaitedRounds {
    pub(crate) const NONE: Self = Self { first: 0, last: 0 };

    /// Asks for another round. Returns false on a single node.
    pub(crate) fn request_round(
        &mut self,
        tenant: &Arc<Tenant>,
        quota: Quota,
        amount: u64,
    ) -> bool {
        self.last = tenant.ask(quota, amount);
        if self.first == 0 {
            self.first = self.last;
        }
        self.last > 0
    }

    pub(crate) fn is_waiting(self, tenant: &Tenant) -> bool {
        !tenant.has_finished(self.last)
    }

    /// Whether two rounds since the packet came have found the quota used up. An earlier one says nothing about now, and would
    /// leave the decision to a single round.
    pub(crate) fn prove_used_up(self, tenant: &Tenant, quota: Quota) -> bool {
        self.last > self.first && tenant.is_used_up(quota)
    }
}
