// SPDX-License-Identifier: Apache-2.0
//! Tenants. Their client ids and topics are qualified where a packet enters ([`corqtt_codec::namespace`]), so routing, stores
//! and the cluster keep them apart without knowing of them.
//!
//! * [`Tenants`] is the node's table, filled from [`TenantRecord`]s.
//! * A [`Tenant`] counts what its clients use on this node, in atomics that all shards share.
//! * In a cluster, each node holds a share of a quota, and asks its peers for more in a *round* ([`Round`]).

mod back_ends;
pub(crate) mod clean_up;
mod copies;
mod enter;
mod held;
pub(crate) mod holds;
pub(crate) mod member;
mod qualify;
pub(crate) mod quotas;
mod record;
mod retained;
mod round;
mod shares;
mod table;
pub(crate) mod tenancy;
mod tenant;
mod totals;
mod traffic;

pub use record::{Quota, TenantRecord, TenantState};
pub use round::{Holding, Round, Wants};
pub use table::Tenants;
pub use tenant::{Peers, Tenant};
pub use totals::{Bucket, TotalsRecord};
pub use traffic::Traffic;
