// SPDX-License-Identifier: Apache-2.0
//! Counts what a tenant's sessions use, and applies its quotas.

use std::sync::Arc;

use corqtt_codec::{TopicFilter, namespace};
use corqtt_session::{Outgoing, View};

use crate::event_loop::job::Job;
use crate::routed::Routed;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::tenants::Quota;
use crate::tenants::awaited::AwaitedRounds;
use crate::tenants::member::{Reservation, Role};
use crate::tenants::tenant::Tenant;

/// Whether a quota allows one more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Room {
    Taken,
    /// The peers are being asked. The packet waits, and is then tried again.
    Asked,
    Full,
}

/// Decides about a packet that this node's share has no room for.
fn ask_peers(tenant: &Arc<Tenant>, quota: Quota, amount: u64, rounds: &mut AwaitedRounds) -> Room {
    if tenant.confirmed(quota) >= tenant.limit(quota) {
        return Room::Full;
    }
    if rounds.is_waiting(tenant) {
        return Room::Asked;
    }
    // another packet may have taken the room that the round brought, or a reservation may still give its room back
    if rounds.prove_used_up(tenant, quota) || !rounds.request_round(tenant, quota, amount) {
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
            if member.role() != Role::Session && !self.hand_overs.is_moving(session) {
                member.set_role(Role::Session);
            }
            let bytes = if member.role() == Role::Copied {
                0
            } else {
                entry.session.message_bytes()
            };
            member.force_amount(Quota::QueuedBytes, bytes as u64);
        }
    }

    /// Counts a session for its step in a hand-over. Counted in full on both nodes, it could fill a quota.
    pub(crate) fn meter_as(&mut self, session: SessionSlot, role: Role) {
        if let Some(member) = &mut self.sessions[session].member {
            member.set_role(role);
            self.meter(session);
        }
    }

    /// Brings all counts of a session up to date.
    pub(crate) fn meter(&mut self, session: SessionSlot) {
        let entry = &mut self.sessions[session];
        if let Some(member) = &mut entry.member {
            let subscriptions = self.router.topics().subscription_count(session.key());
            member.force_amount(
                Quota::Connections,
                (entry.connection != ConnectionSlot::NONE).into(),
            );
            let is_client = u64::from(!entry.session.kind().is_queue_only());
            member.force_amount(Quota::Sessions, is_client);
            member.force_amount(Quota::Subscriptions, is_client * subscriptions as u64);
            self.meter_queue(session);
        }
    }

    /// Counts a client's messages for its tenant.
    #[inline]
    pub(crate) fn meter_published(&self, session: SessionSlot, messages: u64, payload_bytes: u64) {
        if let Some(tenant) = self.sessions[session].tenant() {
            tenant.change(Quota::MessageRate, 0, messages);
            tenant.change(Quota::ByteRate, 0, messages * payload_bytes);
        }
    }

    /// Reserves a connection and a session. A client that replaces its own needs no room.
    pub(crate) fn reserve(&mut self, reservation: &mut Reservation) -> Room {
        let Reservation {
            client_id,
            member,
            rounds,
        } = reservation;
        for quota in [Quota::Connections, Quota::Sessions] {
            if member.counted(quota) > 0 || member.take(quota) {
                continue;
            }
            if self.is_counted(client_id, quota) {
                member.force_amount(quota, 1);
                continue;
            }
            let room = ask_peers(member.tenant(), quota, 1, rounds);
            if room == Room::Full {
                self.quota_reached(member.tenant(), quota);
            }
            return room;
        }
        Room::Taken
    }

    /// Whether a client has a connection, or for [`Quota::Sessions`] a session, on any node.
    fn is_counted(&self, client_id: &str, quota: Quota) -> bool {
        let counts = |(has_connection, has_session): (bool, bool)| {
            has_connection || has_session && quota == Quota::Sessions
        };
        let here = self.sessions.find(client_id);
        // a session here may be the copy of one whose client is connected elsewhere
        here.is_some_and(|at| counts((self.sessions[at].connection != ConnectionSlot::NONE, true)))
            || (self.node.tenants().peers()).is_some_and(|all| counts(all.find_client(client_id)))
    }

    /// Reserves a subscription, until the next [`Self::meter`]. `left`: the packet's filters from this one on.
    #[inline]
    pub(crate) fn reserve_subscription(
        &mut self,
        session: SessionSlot,
        filter: TopicFilter<'_>,
        left: usize,
        rounds: &mut AwaitedRounds,
    ) -> Room {
        let quota = Quota::Subscriptions;
        let is_new = || !self.router.topics().is_subscribed(session.key(), filter);
        let Some(member) = self.sessions[session].member.as_mut().filter(|_| is_new()) else {
            return Room::Taken;
        };
        if member.take(quota) {
            return Room::Taken;
        }
        let tenant = member.tenant().clone();
        let room = ask_peers(&tenant, quota, left as u64, rounds);
        if room == Room::Full {
            self.quota_reached(&tenant, quota);
        }
        room
    }

    /// Counts the new messages in a connection's output for its tenant.
    #[inline(always)]
    pub(crate) fn meter_sent(&mut self, slot: ConnectionSlot) {
        let connection = &mut self.connections[slot];
        if let Some(counts) = connection.out.as_mut().and_then(|out| out.take_metered())
            && let Some(entry) = self.sessions.get(connection.session)
            && let Some(member) = &entry.member
        {
            self.access.tenancy().sent().add(member.tenant(), counts);
        }
    }

    /// Tries the packets again that wait for a round, or for their client's former connection.
    pub(crate) fn resume_waiting_packets(&mut self) {
        for connection in self.access.tenancy().take_waiting() {
            self.jobs.push(Job::Packet(connection));
        }
    }

    pub(super) fn prepare_queue_share(&self, session: SessionSlot) {
        if let Some(member) = &self.sessions[session].member {
            member.tenant().prepare_queue_share();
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
        let Some(tenant) = self.sessions[session].tenant() else {
            return true;
        };
        tenant.limit(Quota::QueuedBytes) == 0
            || tenant.has_queue_room(outgoing.message().size() as u64)
            || self.may_exceed_quota(session, &tenant.clone(), outgoing, is_for_group, routed)
    }

    /// Whether a message goes beyond a full quota, because its subscriber keeps up or nobody would hear of a refusal.
    #[inline(never)]
    fn may_exceed_quota(
        &mut self,
        session: SessionSlot,
        tenant: &Tenant,
        outgoing: &Outgoing<'_>,
        is_for_group: bool,
        routed: &Routed,
    ) -> bool {
        let (quota, state) = (Quota::QueuedBytes, &self.sessions[session].session);
        let (bytes, limit) = (outgoing.message().size() as u64, tenant.limit(quota));
        let keeps_up = state.is_connected() && state.message_bytes() == 0;
        let fits = match outgoing.is_accepted() {
            // the old holder decides: it has the message too, so a refusal here would have it delivered twice
            _ if self.hand_overs.is_shadow(session) => true,
            true if outgoing.is_transfer() => true,
            // its publisher was acknowledged by an outbox, which `outbox-bytes` bounds
            true if outgoing.is_acknowledged() && routed.label.is_some() => true,
            // it may be a will
            true if is_for_group => tenant.used(quota) + bytes <= 2 * limit,
            // it was acknowledged in an outbox, which `outbox-bytes` bounds, or in a session that has moved
            true if routed
                .label
                .as_ref()
                .is_some_and(|label| label.will().is_none()) =>
            {
                true
            }
            is_accepted => {
                (is_accepted || keeps_up) && tenant.total(quota) + bytes <= limit + limit / 10
            }
        };
        if !fits {
            self.quota_reached(tenant, quota);
        }
        fits
    }

    /// Whether a session should get its next retained message only after it has acknowledged the others.
    pub(crate) fn is_near_quota(&self, session: SessionSlot) -> bool {
        let (entry, quota) = (&self.sessions[session], Quota::QueuedBytes);
        entry.tenant().is_some_and(|tenant| {
            entry.session.message_bytes() > 0
                && (1..2 * tenant.total(quota)).contains(&tenant.limit(quota))
        })
    }

    /// Whether a session's tenant has more queued than its quota, as after that was lowered. For this, the queue of a back
    /// end or bridge that subscribes within one tenant counts as that tenant's.
    pub(crate) fn is_over_quota(&self, session: SessionSlot) -> bool {
        let (entry, quota) = (&self.sessions[session], Quota::QueuedBytes);
        let is_over = |tenant: &Tenant, more: u64| {
            (1..tenant.total(quota) + more).contains(&tenant.limit(quota))
        };
        if entry.session.view() != View::AllTenants {
            return entry.tenant().is_some_and(|tenant| is_over(tenant, 0));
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
        let tenant = only.and_then(|name| self.node.tenants().named(name));
        tenant.is_some_and(|tenant| is_over(&tenant, entry.session.message_bytes() as u64))
    }

    #[inline]
    pub(crate) fn has_tenant_rate(&self, session: SessionSlot) -> bool {
        let tenant = self.sessions[session].tenant();
        tenant.is_some_and(|tenant| tenant.has_rate())
    }

    /// Counts a PUBLISH of `bytes` against its tenant's rates. `Err` is how long it has to wait (ns). `is_leaving`: whether the
    /// client's DISCONNECT follows.
    #[inline]
    pub(crate) fn pace_tenant(
        &mut self,
        session: SessionSlot,
        bytes: usize,
        is_leaving: impl Fn() -> bool,
    ) -> Result<(), u64> {
        let tenant = self.sessions[session].tenant();
        let Some(tenant) = tenant.filter(|tenant| tenant.has_rate()) else {
            return Ok(());
        };
        let Err((rate, wait_ns)) =
            tenant.charge_publish(bytes as u64, self.now.mono_ms * 1_000_000, is_leaving)
        else {
            return Ok(());
        };
        self.quota_reached(&tenant.clone(), rate);
        Err(wait_ns)
    }

    #[cold]
    pub(super) fn quota_reached(&mut self, tenant: &Tenant, quota: Quota) {
        tenant.count_reached(quota);
        if self.access.tenancy().should_warn(self.now.mono_ms) {
            log::warn!(tenant = tenant.name(), quota = quota.name(), limit = tenant.limit(quota); "a tenant is at its quota");
        }
    }
}
