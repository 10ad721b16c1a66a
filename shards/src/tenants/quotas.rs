// SPDX-License-Identifier: Apache-2.0
//! Counts what a tenant's sessions and retained messages use, and applies its quotas.

use std::sync::Arc;

use corqtt_codec::{Message, TopicFilter, namespace};
use corqtt_session::{Outgoing, View};
use corqtt_topics::Stamp;

use super::member::Reservation;
use super::record::{Quota, TenantState};
use super::table::Tenants;
use super::tenant::Tenant;
use crate::route::routed::Routed;
use crate::shard::Shard;
use crate::shard::job::Job;
use crate::slot::{ConnectionSlot, SessionSlot};

/// Whether a quota allows one more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Room {
    Taken,
    /// The peers are being asked. The packet waits, and is then tried again.
    Asked,
    Full,
}

/// Decides about a packet that this node's share has no room for. `round` is the one that the packet has waited for, or 0.
fn ask_peers(
    tenants: &Tenants,
    tenant: &Arc<Tenant>,
    quota: Quota,
    amount: u64,
    round: &mut u64,
) -> Room {
    if tenant.used(quota) >= tenant.limit(quota) {
        return Room::Full;
    }
    // another packet may have taken the room that the round brought
    if *round == 0 || tenant.has_finished(*round) && tenant.free(quota) > 0 {
        *round = tenants.want(tenant, quota, amount);
        return if *round == 0 { Room::Full } else { Room::Asked };
    }
    if tenant.has_finished(*round) {
        Room::Full
    } else {
        Room::Asked
    }
}

impl Shard {
    /// Brings the count of a session's messages up to date.
    #[inline]
    pub(crate) fn meter_queue(&mut self, session: SessionSlot) {
        let entry = &mut self.sessions[session];
        if let Some(member) = &mut entry.member {
            member.set(Quota::QueuedBytes, entry.session.message_bytes() as u64);
        }
    }

    /// Brings all counts of a session up to date.
    pub(crate) fn meter(&mut self, session: SessionSlot) {
        let entry = &mut self.sessions[session];
        if let Some(member) = &mut entry.member {
            let subscriptions = self.router.topics().subscription_count(session.key());
            member.set(
                Quota::Connections,
                (entry.connection != ConnectionSlot::NONE).into(),
            );
            member.set(Quota::Sessions, 1);
            member.set(Quota::Subscriptions, subscriptions as u64);
            self.meter_queue(session);
        }
    }

    /// Counts a client's messages for its tenant.
    #[inline]
    pub(crate) fn meter_published(&self, session: SessionSlot, messages: u64, payload_bytes: u64) {
        if let Some(member) = &self.sessions[session].member {
            member.tenant().change(Quota::MessageRate, 0, messages);
            member
                .tenant()
                .change(Quota::ByteRate, 0, messages * payload_bytes);
        }
    }

    /// Reserves a connection and a session. A client that replaces its own needs no room.
    pub(crate) fn reserve(&mut self, reservation: &mut Reservation) -> Room {
        let Reservation {
            client_id,
            member,
            round,
        } = reservation;
        let here = self
            .sessions
            .find(client_id)
            .map(|at| self.sessions[at].connection);
        let tenants = self.limits.admission().tenants();
        for quota in [Quota::Connections, Quota::Sessions] {
            if member.counted(quota) > 0 || member.take(quota) {
                continue;
            }
            let (has_connection, has_session) = match here {
                Some(connection) => (connection != ConnectionSlot::NONE, true),
                None => tenants
                    .peers()
                    .map_or((false, false), |peers| peers.find_client(client_id)),
            };
            if has_connection || has_session && quota == Quota::Sessions {
                member.set(quota, 1);
                continue;
            }
            let room = ask_peers(tenants, member.tenant(), quota, 1, round);
            if room == Room::Full {
                self.quota_reached(member.tenant(), quota);
            }
            return room;
        }
        Room::Taken
    }

    /// Reserves a subscription, until the next [`Self::meter`]. `left`: the packet's filters from this one on.
    #[inline]
    pub(crate) fn reserve_subscription(
        &mut self,
        session: SessionSlot,
        filter: &str,
        left: usize,
        round: &mut u64,
    ) -> Room {
        let quota = Quota::Subscriptions;
        let is_new =
            self.sessions[session].member.is_some() && !self.subscribes_to(session, filter);
        let Some(member) = self.sessions[session].member.as_mut().filter(|_| is_new) else {
            return Room::Taken;
        };
        if member.take(quota) {
            return Room::Taken;
        }
        let tenant = member.tenant().clone();
        let room = ask_peers(
            self.limits.admission().tenants(),
            &tenant,
            quota,
            left as u64,
            round,
        );
        if room == Room::Full {
            self.quota_reached(&tenant, quota);
        }
        room
    }

    /// Tries the packets again that have waited for a round.
    pub(crate) fn resume_after_round(&mut self) {
        for connection in self.access.tenancy().take_waiting() {
            self.jobs.push(Job::Packet(connection));
        }
    }

    pub(super) fn prepare_queue_share(&self, session: SessionSlot) {
        if let Some(member) = &self.sessions[session].member {
            self.limits
                .admission()
                .tenants()
                .prepare_queue_share(member.tenant());
        }
    }

    /// Whether the tenant's quota lets a session take a QoS 1 or 2 message.
    #[inline]
    pub(crate) fn tenant_takes(
        &mut self,
        session: SessionSlot,
        outgoing: &Outgoing<'_>,
        is_for_group: bool,
        routed: &Routed,
    ) -> bool {
        match &self.sessions[session].member {
            Some(member) if member.tenant().limit(Quota::QueuedBytes) > 0 => {
                // it was acknowledged before it moved from an outbox, a moved session or a group's other member
                let has_moved =
                    is_for_group || routed.label.as_ref().is_some_and(|of| of.will().is_none());
                let tenths = match (outgoing.is_accepted(), has_moved) {
                    (true, true) => 20,
                    (true, false) => 11,
                    (false, _) => 0,
                };
                let bytes = outgoing.message().size() as u64;
                self.has_quota_for(session, &member.tenant().clone(), bytes, tenths)
            }
            _ => true,
        }
    }

    /// `tenths`: how far a message whose refusal nobody would hear may fill the quota.
    #[inline(never)]
    fn has_quota_for(
        &mut self,
        session: SessionSlot,
        tenant: &Arc<Tenant>,
        bytes: u64,
        tenths: u64,
    ) -> bool {
        let (quota, state) = (Quota::QueuedBytes, &self.sessions[session].session);
        // a subscriber that keeps up has the quota's last tenth, beside the queues that have filled it
        let keeps_up = state.is_connected() && state.message_bytes() == 0;
        let (used, ceiling, free) = (
            tenant.used(quota),
            tenant.ceiling(quota),
            tenant.free(quota),
        );
        let overdraft = tenant.overdraft(quota);
        // the round begins early, so that it is over before the share is used up
        if used + bytes + overdraft.min(free / 32) > ceiling {
            self.limits.admission().tenants().want(tenant, quota, bytes);
        }
        let (total, limit) = (tenant.total(quota) + bytes, tenant.limit(quota));
        let fits = used + bytes <= ceiling
            || bytes <= free && used + bytes <= ceiling + overdraft
            || keeps_up && total <= limit + limit / 10
            || total <= limit.saturating_mul(tenths) / 10;
        if !fits {
            self.quota_reached(tenant, quota);
        }
        fits
    }

    /// Whether a session's tenant has more queued than its quota, as after that was lowered. For this, the queue of a back
    /// end or bridge that subscribes within one tenant counts as that tenant's.
    pub(crate) fn is_over_quota(&self, session: SessionSlot) -> bool {
        let (entry, quota) = (&self.sessions[session], Quota::QueuedBytes);
        let is_over = |tenant: &Tenant, more: u64| {
            (1..tenant.total(quota) + more).contains(&tenant.limit(quota))
        };
        if entry.session.view() != View::AllTenants {
            return entry
                .member
                .as_ref()
                .is_some_and(|member| is_over(member.tenant(), 0));
        }
        let filters = self.router.topics().subscriptions(session.key());
        let mut names = filters.map(|(filter, _)| {
            namespace::split_topic(TopicFilter::trusted(filter).filter())
                .0
                .map(namespace::tenant)
        });
        let only = names
            .next()
            .flatten()
            .filter(|first| names.all(|other| other == Some(first)));
        let tenant = only.and_then(|name| self.limits.admission().tenants().named(name));
        tenant.is_some_and(|tenant| is_over(&tenant, entry.session.message_bytes() as u64))
    }

    #[inline]
    pub(crate) fn has_tenant_rate(&self, session: SessionSlot) -> bool {
        self.sessions[session]
            .member
            .as_ref()
            .is_some_and(|member| member.tenant().has_rate())
    }

    /// Counts a PUBLISH of `bytes` against its tenant's rates. `Err` is how long it has to wait (ns).
    #[inline]
    pub(crate) fn pace_tenant(&mut self, session: SessionSlot, bytes: usize) -> Result<(), u64> {
        let member = self.sessions[session].member.as_ref();
        let Some(tenant) = member
            .map(|member| member.tenant())
            .filter(|tenant| tenant.has_rate())
        else {
            return Ok(());
        };
        let Err((rate, wait_ns)) = tenant.pace(bytes as u64, self.now.mono_ms * 1_000_000) else {
            return Ok(());
        };
        self.quota_reached(&tenant.clone(), rate);
        Err(wait_ns)
    }

    /// The tenant that a retained topic belongs to.
    #[inline]
    pub(crate) fn tenant_of_topic(&mut self, topic: &str) -> Option<Arc<Tenant>> {
        let tenant = self.access.tenancy().find(
            self.limits.admission().tenants(),
            namespace::split_topic(topic).0?,
        )?;
        if tenant.is(TenantState::Deleted) {
            self.access.tenancy().ask_for_clean_up();
        }
        Some(tenant)
    }

    /// A peer's message always fits: its own node has checked it, and all nodes must retain the same.
    pub(crate) fn tenant_retains(
        &mut self,
        tenant: &Tenant,
        message: &Message,
        stamp: Stamp,
    ) -> bool {
        let quota = Quota::RetainedBytes;
        let more = self.retained.growth(message, stamp).1 as u64;
        let fits = more == 0
            || tenant.used(quota) + more <= tenant.ceiling(quota)
            || !self.cluster.replica().is_own(stamp);
        if !fits {
            self.quota_reached(tenant, quota);
        }
        fits
    }

    /// Counts that the retained message of a topic has changed its size, or that all of this shard's have by as much.
    pub(crate) fn meter_retained(&mut self, topic: &str, before: usize, after: usize) {
        if let Some(tenant) = self.tenant_of_topic(topic) {
            tenant.meter_retained(before, after);
        }
    }

    #[cold]
    fn quota_reached(&mut self, tenant: &Tenant, quota: Quota) {
        tenant.count_reached(quota);
        if self.access.tenancy().should_warn(self.now.mono_ms) {
            log::warn!(tenant = tenant.name(), quota = quota.name(), limit = tenant.limit(quota); "a tenant is at its quota");
        }
    }
}
