// SPDX-License-Identifier: Apache-2.0
//! Publishes wills.
//!
//! ```text
//!  auth: may its client still publish it? ─► published ─► committed ─► the cluster takes its row away
//! ```
//!
//! A will's *row* is its replicated copy in the cluster state. Until the commit, the row is all that a crash would leave of
//! the will. The connection may be gone, so an asynchronous verdict finds the will by a number.

use std::fmt::Display;
use std::sync::Arc;

use corqtt_codec::{Message, QoS, namespace};
use corqtt_port::auth::{self, Answer, Identity, Question, Verdict};
use corqtt_port::claims::{ToCluster, fits_row};
use corqtt_port::kernel::{boottime_ns, wall_ns};
use corqtt_port::{store, superseded};
use corqtt_session::{DropReason, Will};
use corqtt_topics::acl::{Action, Names};
use corqtt_topics::{ShardId, Stamp};

use crate::access::privileges::Privileges;
use crate::access::table::{Judged, Rules};
use crate::flows::access::judge::Ruling;
use crate::flows::mqtt::connect::stored_will;

use crate::mqtt::will_owner::WillOwner;
use crate::outputs::sessions::Claim;
use crate::shard::Shard;
use crate::slot::SessionSlot;
use crate::sparkplug;
use crate::waiter::Waiter;

/// CONNECT admits a will for the state topic of the id that it has sent, which the login may have replaced.
fn reports_state_of_another(client_id: &str, will: &Will) -> bool {
    let (_, written) = namespace::split_topic(&will.message.topic);
    corqtt_topics::bridge_of_state_topic(written)
        .is_some_and(|id| id != namespace::split_id(client_id).1)
        && Privileges::of_client_id(client_id).needs_login()
}

impl Shard {
    pub(crate) fn will_owner(&self, session: SessionSlot) -> WillOwner {
        let client_id = self.sessions[session].session.client_id();
        WillOwner {
            rules: self.access.rules(session).clone(),
            is_from_session: true,
            ..WillOwner::new(client_id.into(), self.owner(session))
        }
    }

    /// Publishes a will if its client may still publish to the topic. The connection's rules decide that, or else the auth
    /// provider.
    pub(crate) fn send_will(&mut self, will: Will, owner: WillOwner) {
        if will.name != 0 {
            self.wills.begin(owner.identity.client_id.clone());
        }
        self.authorize_will(will, owner);
    }

    fn authorize_will(&mut self, will: Will, mut owner: WillOwner) {
        let WillOwner {
            identity, rules, ..
        } = &owner;
        if !owner.is_screened && reports_state_of_another(&identity.client_id, &will) {
            let why = "it is for the state topic of an id that username-as-client-id has replaced";
            return self.decide_will(owner, will, Some(&why));
        }
        if !self.access.is_on()
            || *rules == Rules::Unrestricted
            || !Privileges::of_client_id(&identity.client_id).needs_login()
        {
            self.trace_will(identity, &will, None);
            return self.pass_will_to_hooks(will, owner);
        }
        let topic = will.message.topic.as_str();
        if let Rules::Acl(acl) = rules.clone() {
            let names = Names {
                client_id: &identity.client_id,
                username: identity.username.as_deref().unwrap_or_default(),
            };
            let decision = acl.judge(Action::Write, topic, names);
            let ruling = Ruling::Of(decision);
            return self.decide_will(owner, will, (!decision.allowed).then_some(&ruling));
        }
        // the rules that came with a login are gone with its connection, and have allowed only the topic of CONNECT
        if owner.is_screened
            && identity
                .login
                .is_some_and(|login| login.proof == auth::Proof::Token)
        {
            return self.decide_will(
                owner,
                will,
                Some(&"no rules are left to judge its replaced topic"),
            );
        }
        let key = self.wills.next_key();
        let question = Question {
            connection: key,
            identity: identity.clone(),
            wish: auth::Action::Publish(topic.into()),
        };
        match self.access.ask(question) {
            Some(verdict) => self.will_verdict(owner, will, &verdict),
            None => {
                self.store_undecided_will(&mut owner, &will);
                self.wills.await_verdict(key, owner, will);
            }
        }
    }

    /// Continues a will with the auth provider's asynchronous verdict.
    pub(crate) fn will_answered(&mut self, answer: &Answer) {
        if let Some((owner, will)) = self.wills.take_answered(answer.connection) {
            self.will_verdict(owner, will, &answer.verdict);
        }
    }

    fn will_verdict(&mut self, owner: WillOwner, will: Will, verdict: &Verdict) {
        let refusal: Option<&dyn Display> = match verdict {
            Verdict::Deny(reason) => Some(reason),
            Verdict::Refuse { cause, .. } => Some(cause),
            _ => None,
        };
        self.decide_will(owner, will, refusal);
    }

    fn decide_will(&mut self, owner: WillOwner, will: Will, refusal: Option<&dyn Display>) {
        self.trace_will(&owner.identity, &will, refusal);
        self.access.count(Judged::Will, refusal.is_none());
        match refusal {
            None => self.pass_will_to_hooks(will, owner),
            Some(rule) => self.refuse_will(&owner.identity, &will, rule),
        }
    }

    /// Continues a will that the rules allow. One that the hooks give another topic is authorized again.
    fn pass_will_to_hooks(&mut self, mut will: Will, mut owner: WillOwner) {
        if !std::mem::replace(&mut owner.is_screened, true) {
            match self.screen_will(&owner.identity, &will.message) {
                Ok(None) => {}
                Ok(Some(new)) => {
                    will.message.payload = new.payload;
                    if will.message.topic != new.topic {
                        will.message.topic = new.topic.into();
                        return self.authorize_will(will, owner);
                    }
                }
                Err(refusal) => return self.refuse_will(&owner.identity, &will, &refusal),
            }
        }
        // CONNECT was checked, but a hook or a back end's tenant may have changed the topic since
        if self.is_reserved_for_births(&will.message.topic) {
            return self.refuse_will(&owner.identity, &will, &"only the broker publishes there");
        }
        let held_since_ms = will.held_since_ms.filter(|_| will.message.retain);
        if held_since_ms.is_some() {
            self.store_undecided_will(&mut owner, &will);
        }
        self.name_will(&mut will, &owner.identity);
        will.username = owner.identity.username;
        let client_id = owner.identity.client_id;
        match held_since_ms {
            Some(since_ms) => self.check_held_will(client_id, will, since_ms),
            None => self.release_will(client_id, will, None),
        }
    }

    fn refuse_will(&mut self, owner: &Identity, will: &Will, rule: &dyn Display) {
        self.will_refused(owner, will.message.topic.as_str(), rule);
        self.remove_decided_will(&owner.client_id);
        if will.name != 0 {
            self.finish_will(&owner.client_id);
        }
    }

    /// Publishes an authorized will, unless a later connection has superseded it, or its tenant is deleted. `stamp` is the
    /// timestamp of a retained will that was held up.
    pub(crate) fn release_will(&mut self, client_id: Arc<str>, will: Will, stamp: Option<Stamp>) {
        self.remove_decided_will(&client_id);
        let (is_replicated, index) = (will.name != 0, self.fence.applied());
        let stamp = stamp.or_else(|| self.will_stamp(&will));
        let retained = stamp.filter(|_| will.message.retain);
        let is_dropped = is_replicated
            && self.is_superseded(will.name, &will.message.topic, retained)
            || self.drops_for_deleted_tenant(&will.message.topic);
        if is_replicated && !is_dropped {
            self.wills.note_published(&client_id, &will, index);
        }
        let is_stored = !is_dropped && self.publish_will(&client_id, will, stamp);
        if is_replicated && is_stored && !self.persistence.is_full() {
            self.wills.await_store(client_id, index);
            self.await_spools(Claim::OfEvents, vec![Waiter::Will]);
        } else if is_replicated {
            self.finish_will(&client_id);
        }
    }

    /// The oldest will that waited for a commit is durable.
    pub(crate) fn will_is_durable(&mut self) {
        if let Some(client_id) = self.wills.handle_durable() {
            self.finish_will(&client_id);
        }
    }

    fn finish_will(&mut self, client_id: &str) {
        for message in self.wills.finish(client_id, self.now.mono_ms) {
            self.cluster.send(message);
        }
    }

    /// Releases the waiters of wills that have arrived at every shard and linked peer, or are overdue. Called once per turn,
    /// after durable forwards have been sent.
    pub(crate) fn poll_wills_in_transit(&mut self) {
        if !self.wills.are_in_transit() {
            return;
        }
        if self.fan_outs.is_empty() {
            self.wills.handle_sent(&self.outbound.unconfirmed_wills());
        }
        let reachable = self.reachable();
        let has_arrived = |stream: u8, item| {
            !reachable.contains(ShardId(stream))
                || self.outbound[ShardId(stream)].has_released(item)
        };
        let mut resolved = self.wills.poll_arrived(self.now.mono_ms, has_arrived);
        self.resolve(&mut resolved);
    }

    /// Makes every shard and peer drop these wills of a client, for example because it is getting its CONNACK. The notice to a
    /// peer travels ahead of the client's messages, on the same stream. A peer that is not linked gets none if its stream is
    /// half full.
    pub(crate) fn supersede_wills(&mut self, client_id: Arc<str>, names: Vec<u64>) {
        let replica = self.cluster.replica();
        replica.superseded_wills().extend(names.iter().copied());
        let notice = superseded::notice(&names);
        for to in self.config.peer_streams() {
            let has_room = replica.is_linked(to) || !self.outbound[to].is_half_full();
            if replica.nodes().behind(to).is_some() && has_room {
                self.outbound[to].push_unrouted(self.me, &notice.as_ref());
            }
        }
        self.cluster
            .send(ToCluster::WillsSuperseded { client_id, names });
    }

    /// Whether a later connection has superseded the will with this id, topic and retained timestamp. If so, counts the will
    /// as dropped.
    pub(crate) fn is_superseded(&mut self, name: u64, topic: &str, stamp: Option<Stamp>) -> bool {
        let is_superseded = self.cluster.replica().superseded_wills().contains(name)
            || stamp.is_some_and(|stamp| self.is_will_overtaken(topic, stamp));
        if is_superseded {
            self.metrics.count_drop(DropReason::WillSuperseded);
        }
        is_superseded
    }

    /// Drops the client's will if its connection's number is at most `number`. The client has connected again and may have
    /// published already, so the will would come too late.
    pub(crate) fn drop_late_will(&mut self, client_id: &str, number: u64) {
        if let Some(session) = self.sessions.find(client_id)
            && self.sessions[session].number <= number
            && self.sessions[session].session.take_will().is_some()
        {
            self.metrics.count_drop(DropReason::WillSuperseded);
            self.remove_stored_will(session);
            self.announce_will(session);
        }
    }

    /// The stamp for retaining a replicated will while this node has no lease; `None`: stamp it now. The client may have
    /// connected elsewhere since the lease ended, and the will must lose to what it has retained there. The will is
    /// therefore dated at the lease's end, or just after `retained_after_ns` if that is later.
    fn will_stamp(&self, will: &Will) -> Option<Stamp> {
        let until_ns = self
            .fence
            .lease_until_ns()
            .filter(|_| will.retained_after_ns > 0)?;
        let lapsed_ns = boottime_ns().checked_sub(until_ns)?;
        let ended_ns = match until_ns {
            0 => 0,
            _ => wall_ns().saturating_sub(lapsed_ns),
        };
        let replica = self.cluster.replica();
        let stamp = replica.stamp_at(ended_ns.max(will.retained_after_ns + 1));
        replica.saw(stamp);
        Some(stamp)
    }

    /// As [`Self::will_stamp`], for a QoS 0 message that a client has retained on the topic of its will while this node was
    /// paused. Stamped now, it would take the will past what the client has retained elsewhere since.
    pub(crate) fn presence_stamp(&self, session: SessionSlot, message: &Message) -> Option<Stamp> {
        if !self.fence.reads_late(self.now.mono_ms) || message.qos != QoS::AtMostOnce {
            return None;
        }
        let will = self.sessions[session].session.will()?;
        (will.message.retain && will.message.topic == message.topic)
            .then(|| self.will_stamp(will))?
    }

    /// Sends the cluster a message that would replace the client's will row, once no pending will needs that row in the
    /// cluster state.
    pub(crate) fn announce_behind_wills(&mut self, client_id: &str, message: ToCluster) {
        if let Some(message) = self.wills.withhold(client_id, message) {
            self.cluster.send(message);
        }
    }

    /// Tells the cluster the session's current will if it fits `will-row-max`, or that its announced will is gone.
    pub(crate) fn announce_will(&mut self, session: SessionSlot) {
        if !self.cluster.is_on() {
            return;
        }
        let bytes_max = self.config.mqtt.limits.will_row_bytes_max;
        let slot = &mut self.sessions[session];
        let will = slot.session.will();
        let will = will
            .filter(|will| fits_row(&will.message, bytes_max))
            .map(stored_will);
        // [MQTT5-3.1.3-9] the will is due when the session ends, if that is before the end of the will delay
        let expiry_secs = slot.session.session_expiry_secs();
        let will = will.map(|will| store::Will {
            delay_secs: will.delay_secs.min(expiry_secs),
            ..will
        });
        if will.is_none() && slot.session.will().is_some() {
            let client = slot.session.client_id();
            log::warn!(client = client, will_row_max = bytes_max; "will is larger than will-row-max and is not replicated: if this node dies, the will waits until the node returns");
        }
        self.announce_row(session, will);
    }

    /// Sets or withdraws the row of the session's will.
    pub(crate) fn announce_row(&mut self, session: SessionSlot, will: Option<store::Will>) {
        let slot = &mut self.sessions[session];
        if will.is_some() || slot.will_is_announced {
            slot.will_is_announced = will.is_some();
            let client_id = slot.client_id();
            let username = self.owner(session).encode().map(Into::into);
            let row = ToCluster::Will {
                client_id: client_id.clone(),
                username,
                will,
            };
            self.announce_behind_wills(&client_id, row);
        }
    }

    /// Removes a client's replicated will from the cluster state. The session may have ended already.
    pub(crate) fn withdraw_will(&mut self, client_id: Arc<str>) {
        let row = ToCluster::Will {
            client_id: client_id.clone(),
            username: None,
            will: None,
        };
        self.announce_behind_wills(&client_id, row);
    }

    /// Whether this node is in a cluster and the will gets a row, so that another node can publish it.
    pub(crate) fn is_will_replicated(&self, will: &Will) -> bool {
        self.cluster.is_on() && fits_row(&will.message, self.config.mqtt.limits.will_row_bytes_max)
    }

    /// Leaves a replicated will to the cluster, because this node redirects the will's client. The cluster publishes the
    /// will only if the client connects to no node within `drain-timeout`.
    pub(crate) fn defer_will(&mut self, session: SessionSlot) {
        if self.may_defer_will(session) {
            let slot = &mut self.sessions[session];
            slot.will_is_announced = false;
            let (client_id, number) = (slot.client_id(), slot.number);
            slot.session.take_will();
            self.remove_stored_will(session);
            self.announce_behind_wills(
                &client_id.clone(),
                ToCluster::WillDeferred { client_id, number },
            );
        }
    }

    /// Whether the session's will is replicated, and may be left out if its client returns. A client with an empty id and a
    /// clean session cannot be recognised when it returns. A Sparkplug host needs a death certificate for every birth.
    pub(crate) fn may_defer_will(&self, session: SessionSlot) -> bool {
        let entry = &self.sessions[session];
        let is_certificate = |will: &Will| sparkplug::is_sparkplug(&will.message.topic);
        entry.will_is_announced
            && (!entry.has_random_id() || entry.session.is_persistent())
            && !(self.limits.options().is_sparkplug_aware
                && entry.session.will().is_some_and(is_certificate))
    }

    /// Drops a session's announced will because another node publishes it. Does nothing if the cluster's copy is that of an
    /// earlier will, which is still pending here.
    pub(crate) fn forget_will(&mut self, client_id: &str) {
        if let Some(session) = self.sessions.find(client_id)
            && self.sessions[session].will_is_announced
            && !self.wills.is_pending(client_id)
        {
            self.sessions[session].session.take_will();
            self.remove_stored_will(session);
            self.announce_will(session);
        }
    }
}
