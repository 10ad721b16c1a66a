// SPDX-License-Identifier: Apache-2.0
//! What one session counts against its tenant's quotas.

use std::sync::Arc;

use super::tenant::Tenant;
use corqtt_port::tenants::{Quota, TenantState};

/// A session's part of its tenant's use, or what a CONNECT has reserved. Dropping it gives that back.
#[derive(Debug)]
pub(crate) struct Member {
    tenant: Arc<Tenant>,
    counted: [u64; Quota::SHARED],
    /// The session was copied for another node, which counts its queue unless the hand-over fails.
    pub(crate) is_copied: bool,
}

impl Member {
    pub(crate) const fn new(tenant: Arc<Tenant>) -> Self {
        Self {
            tenant,
            counted: [0; Quota::SHARED],
            is_copied: false,
        }
    }

    #[inline]
    pub(crate) const fn tenant(&self) -> &Arc<Tenant> {
        &self.tenant
    }

    pub(crate) const fn counted(&self, quota: Quota) -> u64 {
        self.counted[quota as usize]
    }

    /// Counts `amount` instead of the former one, whatever the quota says.
    #[inline]
    pub(crate) fn set(&mut self, quota: Quota, amount: u64) {
        let before = std::mem::replace(&mut self.counted[quota as usize], amount);
        if quota == Quota::Connections {
            self.tenant.give_back(quota, before.saturating_sub(amount));
        }
        self.tenant.change(quota, before, amount);
        if quota == Quota::QueuedBytes && amount < before {
            self.tenant.report_freed();
        }
    }

    /// Counts one more, if this node's share has room.
    pub(crate) fn take(&mut self, quota: Quota) -> bool {
        let fits = self.tenant.take(quota);
        self.counted[quota as usize] += u64::from(fits);
        fits
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        for (quota, counted) in Quota::ALL.into_iter().zip(self.counted) {
            self.tenant.give_back(quota, counted);
            self.tenant.change(quota, counted, 0);
        }
        self.tenant.report_freed();
    }
}

/// Marks a part of a tenant's use as reserved, until it is dropped.
#[derive(Debug)]
struct Reserved(Arc<Tenant>, [u64; Quota::SHARED]);

impl Reserved {
    fn set(&mut self, quota: Quota, amount: u64) {
        let before = std::mem::replace(&mut self.1[quota as usize], amount);
        self.0.change_reserved(quota, before, amount);
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        for (quota, reserved) in Quota::ALL.into_iter().zip(self.1) {
            self.0.change_reserved(quota, reserved, 0);
        }
    }
}

/// What a CONNECT holds in its tenant until it has its session.
#[derive(Debug)]
pub(crate) struct Reservation {
    /// Qualified with the tenant's namespace.
    pub(crate) client_id: Box<str>,
    pub(crate) member: Member,
    /// After `member`, so that it is dropped later.
    reserved: Reserved,
    /// The round that the CONNECT has waited for, or 0.
    pub(crate) round: u64,
}

impl Reservation {
    pub(crate) fn new(tenant: Arc<Tenant>, client_id: Box<str>) -> Self {
        Self {
            client_id,
            member: Member::new(tenant.clone()),
            reserved: Reserved(tenant, [0; Quota::SHARED]),
            round: 0,
        }
    }

    /// Reserves one of a quota, if this node's share has room or the client `replaces_own`.
    pub(crate) fn take(&mut self, quota: Quota, replaces_own: impl FnOnce(&str) -> bool) -> bool {
        if self.member.counted(quota) > 0 {
            return true;
        }
        // marked first, so that it never counts as confirmed
        self.reserved.set(quota, 1);
        let fits = self.member.take(quota) || replaces_own(&self.client_id);
        self.member.set(quota, fits.into());
        self.reserved.set(quota, fits.into());
        fits
    }

    /// Hands the room to a session, so that nobody else gets it meanwhile.
    pub(crate) fn pass_to(&mut self, session: &mut Member) {
        for (own, reserved) in session.counted.iter_mut().zip(&mut self.member.counted) {
            *own += std::mem::take(reserved);
        }
    }

    pub(crate) fn is_tenant_active(&self) -> bool {
        self.member.tenant().is(TenantState::Active)
    }
}
