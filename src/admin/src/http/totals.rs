// SPDX-License-Identifier: Apache-2.0
//! This node's totals of each tenant: what it had stored at its start, plus what it has counted since.

use std::array;
use std::collections::BTreeMap;
use std::sync::OnceLock;

use corqtt_shards::tenants::{Tenant, Tenants, TotalsRecord, Traffic};
use tokio::sync::Mutex;

/// By namespace.
pub(crate) type ByTenant = BTreeMap<String, Traffic>;

/// Raises each count to that of `other`.
pub(crate) fn raise(totals: &mut ByTenant, other: ByTenant) {
    for (namespace, counts) in other {
        let own = totals.entry(namespace).or_default();
        *own = array::from_fn(|at| own[at].max(counts[at]));
    }
}

#[derive(Debug, Default)]
pub(crate) struct Totals {
    /// Empty until the stored entries can be trusted.
    at_start: OnceLock<ByTenant>,
    /// Held while entries are replaced, with what this node has stored since its start.
    pub(crate) stored: Mutex<ByTenant>,
}

impl Totals {
    pub(crate) fn has_begun(&self) -> bool {
        self.at_start.get().is_some()
    }

    /// Only the first call counts.
    pub(crate) fn begin(&self, own: impl Iterator<Item = TotalsRecord>) {
        let mut totals = ByTenant::new();
        own.for_each(|record| raise(&mut totals, record.totals));
        let _ = self.at_start.set(totals);
    }

    /// Of one tenant or of all, without those that have had no traffic since the start.
    pub(crate) fn own(&self, tenants: Option<&Tenants>, only: Option<&str>) -> ByTenant {
        let mut all = ByTenant::new();
        let Some((at_start, tenants)) = self.at_start.get().zip(tenants) else {
            return all;
        };
        visit(tenants, only, |tenant| {
            let (namespace, since) = (&**tenant.namespace(), tenant.traffic());
            if since != Traffic::default() {
                let before = at_start.get(namespace).copied().unwrap_or_default();
                all.insert(
                    namespace.to_owned(),
                    array::from_fn(|at| before[at] + since[at]),
                );
            }
        });
        all
    }
}

/// Visits the named tenant, or else all of them.
pub(crate) fn visit(tenants: &Tenants, only: Option<&str>, mut each: impl FnMut(&Tenant)) {
    match only {
        Some(name) => tenants.named(name).iter().for_each(|tenant| each(tenant)),
        None => tenants.for_each(|_, tenant| tenant.into_iter().for_each(&mut each)),
    }
}
