// SPDX-License-Identifier: Apache-2.0
//! Deprecated aliases for the names of release 0.2.0. Nothing else in the workspace uses them.

use crate::replica::ReplicaState;
use crate::store::Ops;

#[deprecated(note = "renamed to `ShardMetrics`")]
pub use crate::admin::ShardMetrics as Numbers;
#[deprecated(note = "renamed to `Action`")]
pub use crate::auth::Action as Wish;
#[deprecated(note = "renamed to `Permissions`")]
pub use crate::auth::Permissions as AuthLease;
#[deprecated(note = "renamed to `FromCluster`")]
pub use crate::claims::FromCluster as Told;
#[deprecated(note = "renamed to `LeaseGrant`")]
pub use crate::claims::LeaseGrant as ClaimsLease;
#[deprecated(note = "renamed to `ToCluster`")]
pub use crate::claims::ToCluster as Said;
#[deprecated(note = "renamed to `ForwardingRecord`")]
pub use crate::handover::ForwardingRecord as Tenure;
#[deprecated(note = "renamed to `TransferredMessage`")]
pub use crate::handover::TransferredMessage as Carried;
#[deprecated(note = "renamed to `OutboxEntry`")]
pub use crate::outbox::OutboxEntry as Parcel;
#[deprecated(note = "renamed to `CumulativeAck`")]
pub use crate::routes::CumulativeAck as Mark;
#[deprecated(note = "renamed to `WILL_WATERMARKS_MAX`")]
pub use crate::routes::WILL_WATERMARKS_MAX as WILLS_MARKED_MAX;
#[deprecated(note = "renamed to `IntentRecord`")]
pub use crate::store::IntentRecord as Owed;
#[cfg(feature = "doubles")]
#[deprecated(note = "renamed to `StoreUnderTest`")]
pub use crate::suite::StoreUnderTest as Kept;

#[deprecated(note = "renamed to `replica`")]
pub mod copies {
    pub use crate::replica::{Difference, ReplicaState as Copies};
}

#[deprecated(note = "renamed to `orphan`")]
pub mod estate {
    pub use crate::orphan::{
        ForwardTargets as Onward, OrphanedStore as Estate, OrphanedStores as Estates,
    };
}

#[deprecated(note = "renamed to `mailbox`")]
pub mod lane {
    pub use crate::mailbox::{Receiver, Sender, blocking, polled};
}

impl ReplicaState {
    #[deprecated(note = "use `linked_streams`, which also covers the streams from 64 on")]
    #[must_use]
    pub fn linked(&self) -> u64 {
        self.linked_streams().low_bits()
    }

    #[deprecated(note = "renamed to `will_id`")]
    #[must_use]
    pub fn will_name(&self, connection: u64) -> u64 {
        self.will_id(connection)
    }
}

impl Ops {
    #[deprecated(note = "renamed to `slots`")]
    #[must_use]
    pub fn places(&self) -> usize {
        self.slots()
    }
}
