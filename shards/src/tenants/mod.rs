// SPDX-License-Identifier: Apache-2.0
//! Tenants. Their client ids and topics are qualified where a packet enters ([`corqtt_codec::namespace`]), so routing, stores
//! and the cluster keep them apart without knowing of them.
//!
//! * [`Tenants`] is the node's table, filled from [`TenantRecord`]s.
//! * A [`Tenant`] counts what its clients use on this node, in atomics that all shards share.
//! * In a cluster, each node holds a share of a quota, and asks its peers for more in a *round* ([`Round`]).

pub(crate) mod awaited;
mod copies;
pub(crate) mod held;
pub(crate) mod member;
mod round;
mod shares;
pub(crate) mod table;
pub(crate) mod tenancy;
pub(crate) mod tenant;
mod traffic;

pub use corqtt_port::tenants::{Bucket, Quota, Record, TenantRecord, TenantState, TotalsRecord};
pub use round::{Holding, Round, Wants};
pub use table::Tenants;
pub use tenant::{Peers, Tenant};
pub use traffic::Traffic;
