// SPDX-License-Identifier: Apache-2.0
//! Tenants. Their client ids and topics are qualified where a packet enters ([`corqtt_codec::namespace`]), so routing, stores
//! and the cluster keep them apart without knowing of them.
//!
//! * [`Tenants`] is the node's table, filled from [`TenantRecord`]s.
//! * A [`Tenant`] counts what its clients use on this node, in atomics that all shards share.
//! * In a cluster, each node holds a share of a quota, and asks its peers for more in a *round* ([`Round`]).

mod back_ends;
pub(crate) mod clean_up;
mod enter;
pub(crate) mod member;
mod qualify;
pub(crate) mod quotas;
mod record;
mod round;
mod shares;
mod table;
pub(crate) mod tenancy;
mod tenant;

pub use record::{Quota, TenantRecord, TenantState};
pub use round::{Holding, Round, Wants};
pub use table::{Peers, Tenants};
pub use tenant::Tenant;
