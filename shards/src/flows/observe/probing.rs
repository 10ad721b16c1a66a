// SPDX-License-Identifier: Apache-2.0
//! Probes: the requests of operators and other threads to a shard, each with a channel for the type of its answer.
//!
//! Each probe is a bounded amount of work, and its sender waits for the answer before it sends the next. A listing is a
//! series of probes: the sender holds the cursor, so a sender that goes away leaves nothing behind.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use corqtt_codec::{Message, TopicName};
use corqtt_port::admin::ShardMetrics;
use corqtt_port::inspect::{
    self, Disconnect, Scan, Scanned, Search, TreeCursor, TreeSlice, TreeWindow,
};
use corqtt_port::mailbox::{Receiver, Sender};
use corqtt_topics::ShardId;
use corqtt_topics::acl::Action;

use crate::bridge::BridgeRequest;
use crate::caller::{Outcome, ReplyTo, reply};
use crate::config::MqttSettings;
use crate::event_loop::budget::WORK_MAX;
use crate::flows::mqtt::delayed::orders::DelayRequest;
use crate::flows::observe::causes::ShardCauses;
use crate::flows::outputs::spools::SpoolRequest;
use crate::hooks::calls::HookCalls;
use crate::hooks::{HookMonitor, Refusal, ShardHooks};
use crate::node::ban_table::Ban;
use crate::observe::attempts::Attempts;
use crate::observe::group_report::{GroupPart, GroupSelection};
use crate::observe::listing::Cost;
use crate::observe::probe::{
    ClientHistory, ClientReport, Purged, QueuePage, Ranking, Rebalancing, RetainedSearch,
    RetainedSlice, Subscriber, Tapped,
};
use crate::observe::pruning::{OfflineSession, RetainedPruning, RetainedStep, SessionPruning};
use crate::observe::topic_rates::TopicRate;
use crate::observe::trace::Trace;
use crate::outputs::Exporters;
use crate::routed::Source;
use crate::shard::Shard;
use crate::sinks::SinkRequest;

/// The work of a turn that urgent probes may take.
const URGENT_WORK: i64 = WORK_MAX / 4;

/// Operator to shard. A probe for one client id or topic may go to all shards; only its owner acts, and has an answer.
#[derive(Debug)]
pub enum Probe {
    /// Scans the sessions by client id and user name.
    Clients(Scan, ReplyTo<Scanned<ClientReport>>),
    Client(Arc<str>, ReplyTo<Option<ClientReport>>),
    /// A client's drops and refusals, also if its session has ended recently, and its last disconnects.
    History(Arc<str>, ReplyTo<ClientHistory>),
    /// Scans the sessions for client ids, each with its measure.
    Rank(Ranking, ReplyTo<Scanned<(f64, Box<str>)>>),
    /// Scans the sessions for subscriptions that match a valid topic name.
    Subscribers(Arc<str>, Scan, ReplyTo<Scanned<Subscriber>>),
    /// The topics that this shard's clients publish to. With `true`, the shard samples more messages for a while.
    Topics(bool, ReplyTo<Vec<TopicRate>>),
    /// Reads a client's messages from a sequence number on.
    ReadQueue(Arc<str>, u64, ReplyTo<Option<QueuePage>>),
    /// Drops the next of a client's queued messages, up to a sequence number.
    Purge(Arc<str>, u64, ReplyTo<Option<Purged>>),
    /// The node's bans, apart from bare client ids. Any shard knows all of them, also the expired ones.
    Bans(ReplyTo<Vec<Arc<Ban>>>),
    /// Why a ban keeps out a client with this id and user name, whatever its address. Only the id's owner knows all such bans.
    BanRefusal(Arc<str>, Option<Arc<str>>, ReplyTo<Option<&'static str>>),
    /// Why the broker refuses this client id a valid topic or filter, whatever the access rules say. Any shard knows.
    RulesOut(Arc<str>, Action, Arc<str>, ReplyTo<Option<&'static str>>),
    /// Answers when the shard's changes so far are durable.
    Commit(ReplyTo<Outcome>),
    /// Records into a trace until that ends.
    Trace(Arc<Trace>, ReplyTo<()>),
    /// Takes a tap's messages, and the number of those that it dropped behind them.
    ReadTap(u64, ReplyTo<Option<(Vec<Tapped>, u64)>>),
    /// Remembers for a while who publishes to a valid filter, and names those of these [`Tapped::publisher`]s that it knows.
    Publishers(Arc<str>, Arc<[u64]>, ReplyTo<Vec<(u64, Box<str>)>>),
    /// A round for the quotas of some tenants is over.
    Quotas,
    /// From a bridge to another broker.
    Bridge(BridgeRequest),
    /// From the reader of the sink with this client id.
    Sink(Arc<str>, SinkRequest),
    /// Replaces those who want the events. Sent before the shard starts, and at SIGHUP.
    Exporters(Exporters),
    /// For the queues of webhooks, Kafka and dead letters.
    Spool(SpoolRequest),
    /// For delayed messages.
    Delayed(DelayRequest),
    /// Publishes presence events, and answers when every persistent subscriber has them.
    Publish(Arc<[Message]>, ReplyTo<Outcome>),
    /// Sent before the shard starts, by a program that has hooks.
    Hooks(Box<dyn ShardHooks>, Arc<HookMonitor>),
    /// Passes an operator's message through the hooks.
    Screen(Arc<Message>, ReplyTo<Result<Arc<Message>, Refusal>>),
    /// Ends the shard after this turn, as the end of the process would.
    Halt,
    /// Replaces the limits per client. Sent at SIGHUP; the shard answers once they apply.
    Limits(Arc<MqttSettings>, Sender<ShardId>),
    /// Sends the next clients of a rebalancing to other nodes. The answer is their number; `None` once no client is left to send.
    Rebalance(Arc<Rebalancing>, usize, ReplyTo<Option<usize>>),
    /// The recent attempts to connect.
    Attempts(ReplyTo<Vec<Attempts>>),
    /// Those of these namespaces in which a client id has a session or a recent disconnect.
    Namespaces(Arc<str>, Arc<[Box<str>]>, ReplyTo<Vec<Box<str>>>),
    /// Gets the shard's metrics.
    Metrics(ReplyTo<Box<ShardMetrics>>),
    /// Publishes `$SYS/` messages in this order. With many subscribers, that takes several turns.
    PublishSystem(VecDeque<Arc<Message>>, ReplyTo<()>),
    /// Publishes a message, and answers when it is durable wherever a persistent session needs it.
    PublishMessage(Arc<Message>, ReplyTo<Outcome>),
    /// Gives a dead letter to the group with this qualified filter. `NotHere`: that group takes no messages.
    ResendJob(Box<str>, Message, ReplyTo<Outcome>),
    /// Like `PublishMessage` of this empty retained message, but no subscriber gets it.
    RemoveRetained(Arc<Message>, ReplyTo<Outcome>),
    /// Closes a client's connection (0x98). The answer is whether its session is here.
    Disconnect(Arc<str>, ReplyTo<bool>),
    /// Ends a session, and answers when that is durable.
    EndSession(Arc<str>, ReplyTo<Outcome>),
    /// Adds (`true`) or removes an entry of the list of bans, and answers when that is durable. If the cluster does not agree,
    /// there is no answer.
    SetBan(Arc<str>, bool, ReplyTo<Outcome>),
    /// Whether this shard's part of the list of bans has an entry.
    HasBan(Arc<str>, ReplyTo<bool>),
    /// This shard's part of the list of bans, in no order.
    BanEntries(ReplyTo<Vec<Box<str>>>),
    /// Opens the tap with this id on a valid filter that is not shared, and answers when all shards and nodes know the
    /// subscription.
    OpenTap(u64, Box<str>, ReplyTo<Outcome>),
    CloseTap(u64),
    /// Scans the filters of the whole node, which every shard knows. They include any `$share/GROUP/`. Those in the set
    /// are left out.
    Filters(Scan, Arc<BTreeSet<Box<str>>>, ReplyTo<Scanned<Box<str>>>),
    /// Scans this shard's part of some shared groups, from a cursor on.
    Groups(GroupSelection, u64, ReplyTo<Scanned<GroupPart>>),
    /// Counts this shard's subscribers of each filter.
    CountSubscribers(Arc<[Box<str>]>, ReplyTo<Vec<u64>>),
    /// Scans this shard's retained messages from a topic on.
    Retained(Box<str>, RetainedSearch, ReplyTo<RetainedSlice>),
    /// Scans the sessions from a cursor on for those that a pruning selects, and ends them if it says so. `Commit` tells when
    /// that is durable.
    PruneSessions(
        Arc<SessionPruning>,
        u64,
        ReplyTo<Result<Scanned<OfflineSession>, inspect::Refusal>>,
    ),
    /// Scans this shard's retained messages for those that a pruning selects, and deletes them if it says so.
    PruneRetained(
        RetainedPruning,
        ReplyTo<Result<RetainedStep, inspect::Refusal>>,
    ),
    /// A time (ns) after the timestamps of this node's retained messages, and before those of later ones.
    RetainedTime(ReplyTo<u64>),
    /// Scans this shard's part of the topic tree.
    Tree(TreeWindow, TreeCursor, ReplyTo<TreeSlice>),
    /// Recent disconnects and refusals, newest first.
    Disconnects(Search, ReplyTo<Vec<Arc<Disconnect>>>),
    /// Why the clients of a namespace, or all clients, are refused, dropped or unstable.
    Causes(Option<Box<str>>, ReplyTo<ShardCauses>),
    /// Whether the shard still lacks the route of a declared group.
    AwaitsDeclared(ReplyTo<bool>),
}

impl Probe {
    /// Metrics and orders do not wait behind scans, and keep their order among themselves.
    const fn is_urgent(&self) -> bool {
        matches!(
            self,
            Self::Metrics(_)
                | Self::PublishSystem(..)
                | Self::PublishMessage(..)
                | Self::RemoveRetained(..)
                | Self::Disconnect(..)
                | Self::EndSession(..)
                | Self::SetBan(..)
                | Self::HasBan(..)
                | Self::AwaitsDeclared(..)
                | Self::OpenTap(..)
                | Self::CloseTap(_)
                | Self::Spool(_)
                | Self::Sink(..)
                | Self::Delayed(DelayRequest::Publish { .. })
        )
    }
}

/// A shard's unanswered probes. Its driver holds them, because `Shard` is a layer below this file.
pub struct Probes {
    mailbox: Receiver<Probe>,
    urgent: VecDeque<Probe>,
    others: VecDeque<Probe>,
}

impl Probes {
    fn is_empty(&self) -> bool {
        self.urgent.is_empty() && self.others.is_empty()
    }
}

impl Shard {
    /// `mailbox` must be a polled one.
    pub fn take_probes_from(&mut self, mailbox: Receiver<Probe>) -> rustix::io::Result<Probes> {
        self.poller
            .watch_probes(mailbox.fd().ok_or(rustix::io::Errno::INVAL)?)?;
        let mut probes = Probes {
            mailbox,
            urgent: VecDeque::new(),
            others: VecDeque::new(),
        };
        self.fetch_probes(&mut probes);
        // the exporters must hear of the first client
        while !probes.is_empty() {
            self.answer_probes(&mut probes);
        }
        Ok(probes)
    }

    #[cold]
    pub(crate) fn fetch_probes(&mut self, probes: &mut Probes) {
        for probe in probes.mailbox.take_and_arm() {
            match probe.is_urgent() {
                true => probes.urgent.push_back(probe),
                false => probes.others.push_back(probe),
            }
        }
        self.operators.set_has_probes(!probes.is_empty());
    }

    /// Answers urgent probes and one other, so that many operators do not make a turn long.
    #[cold]
    pub(crate) fn answer_probes(&mut self, probes: &mut Probes) {
        let spared = self.budget.left() - URGENT_WORK;
        while self.budget.left() > spared
            && let Some(probe) = probes.urgent.pop_front()
        {
            self.answer(probe, probes);
        }
        if let Some(probe) = probes.others.pop_front() {
            self.answer(probe, probes);
        }
        self.operators.set_has_probes(!probes.is_empty());
    }

    fn answer(&mut self, probe: Probe, probes: &mut Probes) {
        let cost = &mut Cost::default();
        match probe {
            Probe::Metrics(to) => reply(to, Box::new(self.snapshot_metrics())),
            Probe::Clients(scan, to) => reply(to, self.scan_clients(&scan, cost)),
            Probe::Client(id, to) => reply(to, self.report_client(&id, cost)),
            Probe::History(id, to) => reply(to, self.history_of(&id)),
            Probe::Causes(of, to) => reply(to, self.report_causes(of.as_deref(), cost)),
            Probe::Rank(ranking, to) => reply(to, self.rank_clients(&ranking, cost)),
            Probe::Subscribers(topic, scan, to) => {
                reply(
                    to,
                    self.scan_subscribers(TopicName::trusted(&topic), &scan, cost),
                );
            }
            Probe::Namespaces(id, among, to) => reply(to, self.namespaces_of(&id, &among, cost)),
            Probe::Disconnects(search, to) => reply(to, self.find_disconnects(&search, cost)),
            Probe::Attempts(to) => reply(to, self.report_attempts()),
            Probe::Filters(scan, hidden, to) => reply(to, self.scan_filters(&scan, &hidden, cost)),
            Probe::Groups(which, from, to) => reply(to, self.scan_groups(&which, from, cost)),
            Probe::AwaitsDeclared(to) => reply(to, self.awaits_declared()),
            Probe::CountSubscribers(all, to) => reply(to, self.count_subscribers(&all, cost)),
            Probe::Retained(from, search, to) => {
                reply(to, self.scan_retained(&from, &search, cost))
            }
            Probe::PruneSessions(pruning, from, to) => {
                reply(to, self.prune_sessions(&pruning, from, cost))
            }
            Probe::PruneRetained(pruning, to) => reply(to, self.prune_retained(pruning, cost)),
            Probe::RetainedTime(to) => reply(to, self.cluster.replica().stamp().time),
            Probe::Tree(window, cursor, to) => reply(to, self.scan_tree(&window, cursor, cost)),
            Probe::Topics(is_watched, to) => reply(to, self.topic_rates(is_watched, cost)),
            Probe::Publishers(filter, hashes, to) => {
                reply(to, self.name_publishers(filter, &hashes))
            }
            Probe::ReadQueue(id, from, to) => self.read_queue(id, from, to),
            Probe::Purge(id, upto, to) => self.purge_queue(id, upto, to),
            Probe::Disconnect(id, to) => reply(to, self.disconnect_by_order(&id)),
            Probe::EndSession(id, to) => self.end_session_by_order(&id, to),
            Probe::Rebalance(order, count, to) => reply(to, self.rebalance(&order, count)),
            Probe::Commit(to) => self.respond_when_durable(to),
            Probe::SetBan(entry, is_banned, to) => self.ban(&entry, is_banned, to),
            Probe::HasBan(entry, to) => reply(to, self.access.bans().contains(&entry)),
            Probe::BanEntries(to) => reply(to, self.access.bans().list()),
            Probe::Bans(to) => reply(to, self.node.bans.all()),
            Probe::BanRefusal(id, user, to) => {
                reply(to, self.ban_refusal(&id, user.as_deref(), None))
            }
            Probe::RulesOut(id, action, topic, to) => {
                reply(to, self.rules_out(&id, action, &topic))
            }
            Probe::Screen(message, to) => reply(to, self.screen_order(message)),
            Probe::PublishMessage(message, to) => {
                self.publish_by_order(message, Source::Operator, to);
            }
            Probe::RemoveRetained(message, to) => {
                self.publish_by_order(message, Source::Removal, to);
            }
            Probe::ResendJob(filter, job, to) => self.resend_job(&filter, &job, to),
            Probe::Publish(events, to) => self.publish_events(&events, to),
            Probe::PublishSystem(mut messages, to) => match self.publish_system(&mut messages) {
                true => reply(to, ()),
                false => probes.urgent.push_front(Probe::PublishSystem(messages, to)),
            },
            Probe::OpenTap(tap, filter, to) => self.open_tap(tap, &filter, to),
            Probe::ReadTap(tap, to) => reply(to, self.operators.read_tap(tap)),
            Probe::CloseTap(tap) => self.close_tap(tap),
            Probe::Trace(trace, to) => {
                self.operators.tracer_mut().add(trace);
                reply(to, ());
            }
            Probe::Hooks(hooks, monitor) => {
                self.access
                    .replace_hooks(Some(Box::new(HookCalls::new(hooks, monitor))));
            }
            Probe::Limits(limits, to) => {
                self.reload_limits(&limits);
                to.push(self.me);
            }
            Probe::Quotas => self.resume_waiting_packets(),
            Probe::Bridge(request) => self.handle_bridge_request(request),
            Probe::Sink(client_id, request) => self.handle_sink_request(client_id, request),
            Probe::Exporters(exporters) => self.set_exporters(exporters),
            Probe::Spool(request) => self.handle_spool_request(request),
            Probe::Delayed(request) => self.handle_delay_request(request),
            Probe::Halt => self.lifecycle.halt(),
        }
        self.budget.spend(cost.cost());
    }
}
