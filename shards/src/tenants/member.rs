// SPDX-License-Identifier: Apache-2.0
//! What one session counts against its tenant's quotas.

use std::sync::Arc;

use super::awaited::AwaitedRounds;
use super::tenant::Tenant;
use corqtt_port::tenants::{Quota, TenantState};

/// What a [`Member`] stands for. All but [`Role::Session`] may be counted elsewhere too, so they only reserve their room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Session,
    /// A CONNECT that has no session yet.
    Connect,
    /// The placeholder of a session that moves to this node.
    Shadow,
    /// A session that was copied for another node, which counts its queue unless the hand-over fails.
    Copied,
}

impl Role {
    /// Queued bytes are counted on one node at a time anyway.
    #[inline]
    fn reserves(self, quota: Quota) -> bool {
        self != Self::Session && quota != Quota::QueuedBytes
    }
}

/// A session's part of its tenant's use, or what a CONNECT has reserved. Dropping it gives that back.
#[derive(Debug)]
pub(crate) struct Member {
    tenant: Arc<Tenant>,
    counted: [u64; Quota::SHARED],
    role: Role,
}

impl Member {
    pub(crate) const fn new(tenant: Arc<Tenant>, role: Role) -> Self {
        Self {
            tenant,
            counted: [0; Quota::SHARED],
            role,
        }
    }

    #[inline]
    pub(crate) const fn tenant(&self) -> &Arc<Tenant> {
        &self.tenant
    }

    pub(crate) const fn counted(&self, quota: Quota) -> u64 {
        self.counted[quota as usize]
    }

    #[inline]
    pub(crate) const fn role(&self) -> Role {
        self.role
    }

    pub(crate) fn set_role(&mut self, role: Role) {
        for (quota, counted) in Quota::ALL.into_iter().zip(self.counted) {
            let reserved = |role: Role| u64::from(role.reserves(quota)) * counted;
            (self.tenant).change_reserved(quota, reserved(self.role), reserved(role));
        }
        self.role = role;
    }

    /// Keeps the tenant's count of reservations in step. Called before the use rises and after it falls, so that a reservation
    /// never counts as confirmed.
    #[inline]
    fn update_reservations(&self, quota: Quota, before: u64, after: u64) {
        if self.role.reserves(quota) {
            self.tenant.change_reserved(quota, before, after);
        }
    }

    /// Counts `amount` instead of the former one, whatever the quota says.
    #[inline]
    pub(crate) fn force_amount(&mut self, quota: Quota, amount: u64) {
        let before = std::mem::replace(&mut self.counted[quota as usize], amount);
        if quota == Quota::Connections {
            self.tenant.give_back(quota, before.saturating_sub(amount));
        }
        self.update_reservations(quota, 0, amount.saturating_sub(before));
        self.tenant.change(quota, before, amount);
        self.update_reservations(quota, before.saturating_sub(amount), 0);
        if quota == Quota::QueuedBytes && amount < before {
            self.tenant.report_freed();
        }
    }

    /// Counts one more, if this node's share has room.
    pub(crate) fn take(&mut self, quota: Quota) -> bool {
        self.update_reservations(quota, 0, 1);
        let fits = self.tenant.take(quota);
        self.update_reservations(quota, u64::from(!fits), 0);
        self.counted[quota as usize] += u64::from(fits);
        fits
    }

    /// Takes over a reservation, so that nobody else gets its room meanwhile.
    pub(crate) fn absorb(&mut self, mut other: Self) {
        for quota in [Quota::Connections, Quota::Sessions] {
            if self.counted(quota) > 0 {
                other.force_amount(quota, 0);
            }
        }
        other.set_role(self.role);
        for (own, other) in self.counted.iter_mut().zip(&mut other.counted) {
            *own += std::mem::take(other);
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        for (quota, counted) in Quota::ALL.into_iter().zip(self.counted) {
            self.tenant.give_back(quota, counted);
            self.tenant.change(quota, counted, 0);
            self.update_reservations(quota, counted, 0);
        }
        self.tenant.report_freed();
    }
}

/// What a CONNECT holds in its tenant until it has its session.
#[derive(Debug)]
pub(crate) struct Reservation {
    /// Qualified with the tenant's namespace.
    pub(crate) client_id: Box<str>,
    pub(crate) member: Member,
    pub(crate) rounds: AwaitedRounds,
}

impl Reservation {
    pub(crate) const fn new(tenant: Arc<Tenant>, client_id: Box<str>) -> Self {
        Self {
            client_id,
            member: Member::new(tenant, Role::Connect),
            rounds: AwaitedRounds::NONE,
        }
    }

    pub(crate) fn is_tenant_active(&self) -> bool {
        self.member.tenant().is(TenantState::Active)
    }
}
