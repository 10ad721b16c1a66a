// SPDX-License-Identifier: Apache-2.0
//! Turns what the nodes know about a client into findings. This file does no IO.
//!
//! The meaning and the next step of a refusal, drop or disconnect come from [`Cause`], which `corqtt ctl status` shares.
//!
//! Times are RFC 3339 in one format, so they compare as text. A client's text is quoted, which shows spaces and controls.

use corqtt_codec::{SHARE_PREFIX, TopicFilter};
use corqtt_metrics::topic_fit::syntax_hint;
use corqtt_port::auth::UNKNOWN_USER;
use corqtt_shards::outputs::OutputKind;
use corqtt_shards::{Cause, ProblemKind, SessionKind};
use serde::Serialize;
use utoipa::ToSchema;

use super::local::bans::BanRecord;
use super::local::clients::{Client, Disconnect, Layouts, rfc3339};
use super::local::evidence::{BrokenLink, Evidence, Problem};
use crate::http::wording::counted;
use Severity::{Error, Info, Warning};

/// An event is recent for this long.
const RECENT_MS: u64 = 300_000;
/// A client is stuck if it acknowledges nothing for this long.
const STUCK_SECS: u8 = 3;
/// So many messages in flight are worth a warning at once.
const MANY_IN_FLIGHT: usize = 100;
/// The most rewrites in one sentence.
const PAIRS_SHOWN_MAX: usize = 8;
/// How the reason begins if a client has said goodbye.
const PLANNED: &str = "client: DISCONNECT";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    Error,
    Warning,
    Ok,
    Info,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    /// For programs, such as `denied`, `queue-full` or `holder-down`.
    cause: &'static str,
    text: String,
    /// When it last happened (RFC 3339); `null` for a present state.
    at: Option<String>,
    about: Option<About>,
}

/// Where a finding can be mended, or examined.
#[derive(Debug, Serialize, ToSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
enum About {
    /// With the question for `/api/v1/auth/check`.
    Rules {
        username: String,
        client_id: String,
        action: &'static str,
        topic: String,
    },
    User {
        username: String,
    },
    Ban {
        value: String,
    },
    /// As in `/api/v1/outputs`.
    Output {
        name: String,
    },
    Group {
        group: String,
        filter: String,
    },
    Node {
        name: String,
    },
    Client {
        id: String,
    },
    /// The client's own queue.
    Queue,
}

impl About {
    fn group(shared: &str) -> Option<Self> {
        let (group, filter) = shared.strip_prefix(SHARE_PREFIX)?.split_once('/')?;
        Some(Self::Group {
            group: group.to_owned(),
            filter: filter.to_owned(),
        })
    }
}

pub(super) struct Case<'a> {
    /// The client id that the operator asks about.
    pub(super) id: &'a str,
    /// Of its current or last connection.
    pub(super) username: &'a str,
    /// The clients whose user name is `id`, if no session has that id.
    pub(super) clients_of_user: &'a [Client],
    /// With the newest disconnect first.
    pub(super) evidence: &'a Evidence,
    pub(super) bans: &'a [BanRecord],
    /// The node that has the client id, by the cluster's state.
    pub(super) holder: Option<String>,
    pub(super) missing_nodes: &'a [String],
    /// Whether the node that was asked is cut off from most voters.
    pub(super) lacks_majority: bool,
    /// Filters that match no published topic, each with a similar topic.
    pub(super) near_misses: Vec<(String, String)>,
    /// The setting `mqtt.shared.strategy`.
    pub(super) strategy: String,
    pub(super) now_ms: u64,
}

#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, severity: Severity, cause: &'static str, text: impl Into<String>) {
        self.0.push(Finding {
            severity,
            cause,
            text: text.into(),
            at: None,
            about: None,
        });
    }

    fn last(&mut self) -> &mut Finding {
        self.0.last_mut().expect("a finding has just been added")
    }

    /// Adds a finding that ends with the next step of `cause`.
    fn explain(
        &mut self,
        severity: Severity,
        name: &'static str,
        cause: impl Into<Option<Cause>>,
        text: String,
    ) {
        self.add(severity, name, text);
        if let Some(cause) = cause.into() {
            self.last().text += &format!(" Next step: {}.", cause.explanation().next_step);
        }
    }
}

impl Case<'_> {
    /// At least one finding, the worst first.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut findings = Findings::default();
        self.check_connections(&mut findings);
        self.check_session(&mut findings);
        self.check_replaced_id(&mut findings);
        self.check_links(&mut findings);
        for problem in &self.evidence.problems {
            self.check_problem(problem, &mut findings);
        }
        self.check_notes(&mut findings);
        self.check_delayed(&mut findings);
        let bridge_problems = &self.evidence.bridge_problems;
        for text in bridge_problems {
            findings.add(Error, "bridge", text);
            let name = OutputKind::output_of_session(self.id);
            findings.last().about = name.map(|name| About::Output { name });
        }
        if let Some(client) = &self.evidence.client {
            // a bridge's problem is the cause of its backlog
            if bridge_problems.is_empty() {
                check_backlog(client, &mut findings);
            }
            check_overlap(client, &mut findings);
            check_names(client, &mut findings);
            check_rewrite(client, &mut findings);
            self.check_continuity(client, &mut findings);
            self.check_filters(client, &mut findings);
            if client.subscription_count > 0
                && findings.0.iter().all(|finding| finding.severity == Info)
            {
                let (subscriptions, sent) = (
                    counted(client.subscription_count, "subscription"),
                    counted(client.counters.messages_sent, "message"),
                );
                let text = format!(
                    "Online with {subscriptions}. It was sent {sent}, and nothing is queued."
                );
                findings.add(Severity::Ok, "none", text);
            }
        }
        findings.0.sort_by_key(|finding| finding.severity);
        findings.0
    }

    fn online(&self) -> Option<&Client> {
        self.evidence.client.as_ref().filter(|client| client.online)
    }

    fn is_recent(&self, at: &str) -> bool {
        at >= rfc3339(self.now_ms.saturating_sub(RECENT_MS)).as_str()
    }

    /// Whether the client has not connected successfully since.
    fn is_current(&self, at: &str) -> bool {
        self.online()
            .is_none_or(|client| at >= client.connected_at.as_str())
    }

    fn check_connections(&self, findings: &mut Findings) {
        for ban in self.bans {
            let who = match ban.kind {
                "client_id" => "This client id".to_owned(),
                "username" => format!("Its user {:?}", ban.value),
                _ => format!("Its address range {}", ban.value),
            };
            let text = format!(
                "{who} is banned. Every node refuses it.{}",
                labelled("Reason", &ban.reason)
            );
            findings.explain(Error, "banned", Cause::Banned, text);
            findings.last().about = Some(About::Ban {
                value: ban.value.clone(),
            });
        }
        let disconnects = &self.evidence.disconnects;
        let unplanned = disconnects
            .iter()
            .filter(|end| self.is_recent(&end.at) && !is_planned(end));
        let (takeovers, failures): (Vec<_>, Vec<_>) = unplanned.partition(|end| is_takeover(end));
        if let ([last, _, ..], Some(_)) = (&failures[..], self.online()) {
            let text = format!(
                "At least {} of its connections have failed in the last five minutes ({}).",
                failures.len(),
                last.reason
            );
            findings.explain(Warning, "unstable", cause_of(last), text);
            findings.last().at = Some(last.at.clone());
        }
        if let [last, earlier @ ..] = &takeovers[..] {
            let (severity, times) = if earlier.is_empty() {
                (Warning, "once")
            } else {
                (Error, "repeatedly")
            };
            let current = self.online().map(|client| &client.ip);
            let mut others = current.into_iter().chain(earlier.iter().map(|end| &end.ip));
            let reading = match others.find(|other| host(other) != host(&last.ip)) {
                Some(other) => format!("It also connects from {}. Two devices may share this client id; a duplicate id keeps disconnecting both.", host(other)),
                None => "No other address is known, so one device may reconnect without closing its old connection, as after deep sleep. Two devices may share this client id if they are behind that address.".to_owned(),
            };
            let text = format!(
                "Its session was taken over {times}, which ended the connection from {}. {reading}",
                last.ip
            );
            findings.explain(severity, "duplicate-id", Cause::DuplicateId, text);
            findings.last().at = Some(last.at.clone());
        }
        let Some(last) = disconnects.first() else {
            return;
        };
        let is_current = self.is_current(&last.at);
        let hint = match cause_of(last) {
            Some(Cause::IdOfOtherUser) => {
                " The same name in another auth source is another user. If you have switched from auth.datasource to auth.sources, name the earlier source default. To hand the client id over, run corqtt ctl kick CLIENT --end-session."
            }
            _ => "",
        };
        if let Some(cause) = last.reason.strip_prefix("access: ").filter(|_| is_current) {
            let severity = if self.online().is_some() {
                Warning
            } else {
                Error
            };
            let ip = &last.ip;
            let event = match cause_of(last) {
                Some(Cause::AccessEnded) => format!("Its connection from {ip} was closed"),
                Some(Cause::RoleUnknown) => format!("Its access from {ip} was refused"),
                _ => format!("Its login from {ip} was refused"),
            };
            let user = match &*last.username {
                "" if cause.ends_with(UNKNOWN_USER) => " It sent no user name.".to_owned(),
                name => labelled("User", name),
            };
            let text = format!("{event}: {cause}.{hint}{user}");
            findings.explain(severity, "login-refused", cause_of(last), text);
            let username = Some(last.username.clone()).filter(|name| !name.is_empty());
            findings.last().about = username.map(|username| About::User { username });
        } else {
            let is_trouble = self.online().is_none() && !is_planned(last);
            let text = format!("Last disconnect ({}).{hint}", last.reason);
            match is_trouble {
                true => findings.explain(Warning, "disconnected", cause_of(last), text),
                false => findings.add(Info, "disconnected", text),
            }
        }
        findings.last().at = Some(last.at.clone());
    }

    fn check_problem(&self, problem: &Problem, findings: &mut Findings) {
        let kind = problem.known_kind();
        let cause = kind.map(|kind| kind.cause(&problem.topic));
        let (name, text) = describe(problem, kind, cause);
        let severity = self.severity_of(problem, kind, cause);
        let is_filter = matches!(kind, Some(ProblemKind::SubscriptionRefused(_)));
        if !problem.allowed_now {
            findings.explain(severity, name, cause, text);
        } else if is_filter && severity == Error && self.evidence.client.is_some() {
            findings.add(
                Warning,
                name,
                text + " Its rules allow that now, but it has to subscribe again.",
            );
        } else {
            findings.add(Info, name, text + " Its rules allow that now.");
        }
        findings.last().at = Some(problem.at.clone());
        findings.last().about = match (&problem.output, kind) {
            (Some(name), _) => Some(About::Output { name: name.clone() }),
            _ if !problem.rule.is_empty() => Some(About::Rules {
                username: self.username.to_owned(),
                client_id: self.id.to_owned(),
                action: match kind {
                    Some(ProblemKind::PublishRefused(_)) => "publish",
                    _ => "subscribe",
                },
                topic: problem.topic.clone(),
            }),
            _ => (name == "queue-full").then_some(About::Queue),
        };
    }

    fn check_user(&self, findings: &mut Findings) {
        for client in self.clients_of_user {
            let (severity, state) = if client.online {
                (Info, "online")
            } else {
                (Warning, "offline")
            };
            let text = format!(
                "This is a user name. The user's client {:?} is {state}. Next step: ask about that client id for its findings.",
                client.id
            );
            findings.add(severity, "user-name", text);
            findings.last().about = Some(About::Client {
                id: client.id.clone(),
            });
        }
    }

    fn check_notes(&self, findings: &mut Findings) {
        for note in &self.evidence.notes {
            let Some(cause) = Cause::named(&note.cause) else {
                continue;
            };
            let of = cause.explanation();
            let ((noun, verb), (_, period)) = (of.unit.words(), of.unit.period());
            let (what, detail) = (counted(note.count, noun), labelled("Last", &note.detail));
            let text = format!("{what}{verb}{period}: {}.{detail}", of.meaning);
            findings.explain(Warning, of.name, cause, text);
        }
    }

    fn check_delayed(&self, findings: &mut Findings) {
        let parts = self.evidence.delayed.iter();
        if let Some(at) = parts.clone().map(|part| &part.last_due_at).max() {
            let count: u64 = parts.map(|part| part.count).sum();
            let text = format!(
                "It has published {}, of which the last is due at {at}. corqtt ctl delayed --client CLIENT lists those that still wait.",
                counted(count, "delayed message")
            );
            findings.add(Info, "delayed", text);
        }
    }

    fn check_session(&self, findings: &mut Findings) {
        if self.lacks_majority {
            findings.add(Error, "no-majority", "This node does not reach most of the cluster's voters. Without them it acknowledges no message, serves no persistent session, and adopts none. corqtt ctl status says what to do.");
        }
        match (&self.evidence.client, &self.holder) {
            (Some(client), _) if client.online => {}
            (Some(client), _) => {
                findings.add(Warning, "offline", format!("Offline, with {}.", counted(client.queue, "queued message")));
                findings.last().about = (client.queue > 0).then_some(About::Queue);
            }
            (None, Some(node)) if self.missing_nodes.contains(node) => {
                let text = format!("Its session is on {node}, which is down or does not answer. The session waits until that node returns, or another node adopts its store. If that takes long, corqtt ctl status says why.");
                findings.add(Error, "holder-down", text);
                findings.last().about = Some(About::Node { name: node.clone() });
                return;
            }
            (None, Some(node)) => findings.add(Warning, "moving", format!("The cluster lists its session on {node}, where it is just starting, moving or ending.")),
            (None, None) if !self.clients_of_user.is_empty() => self.check_user(findings),
            (None, None) if self.id.starts_with(SHARE_PREFIX) => {
                findings.add(Warning, "no-session", "This is the name of a shared group, and no client has it as its id. To see the group's backlog and members, run corqtt ctl groups.");
                findings.last().about = About::group(self.id);
            }
            (None, None) if self.missing_nodes.is_empty() => findings.add(Warning, "no-session", "Not connected, and no session is stored. No messages are kept for this client id."),
            (None, None) => findings.add(Warning, "no-session", "None of the nodes that answer has its session."),
        }
        for node in self.missing_nodes {
            findings.add(Warning, "node-down", format!("{node} is down or does not answer, so what happened to this client there is not known."));
            findings.last().about = Some(About::Node { name: node.clone() });
        }
    }

    fn check_replaced_id(&self, findings: &mut Findings) {
        let Some(client) = &self.evidence.client else {
            return;
        };
        if let Some(former) = &self.evidence.left_behind {
            let text = format!(
                "The client sends the id {former:?}, which username-as-client-id replaces with {:?}, so it cannot resume the session {former:?}. That session keeps its messages.",
                client.username
            );
            findings.explain(
                Warning,
                "session-left-behind",
                Cause::SessionLeftBehind,
                text,
            );
            findings.last().about = Some(About::Client { id: former.clone() });
        } else if let Some(sent) = &client.sent_id {
            let text = format!(
                "It sends the client id {sent:?}, which username-as-client-id replaces with its user name, also for %c in rules."
            );
            findings.add(Info, "id-replaced", text);
        }
    }

    fn check_links(&self, findings: &mut Findings) {
        for BrokenLink { node, peer, relay } in &self.evidence.broken_links {
            let link = format!("The link from {node} to {peer}");
            match relay {
                Some(relay) => findings.add(Info, "link-relayed", format!("{link} has failed, so {relay} relays its messages. Check the network between the two, and the UDP peer-port.")),
                None => findings.add(Error, "link-down", format!("{link} is down although both nodes run, so messages between them wait, and no session moves between them. Check the network between the two, and the UDP peer-port.")),
            }
            findings.last().about = Some(About::Node { name: node.clone() });
        }
    }

    /// A subscriber that has returned to an empty session has missed what was published meanwhile.
    fn check_continuity(&self, client: &Client, findings: &mut Findings) {
        let mut ends = self.evidence.disconnects.iter();
        let was_here =
            ends.any(|end| end.at <= client.connected_at && !end.is_denial() && !is_move(end));
        if !(client.online
            && client.counters.session_new
            && client.subscription_count > 0
            && was_here)
        {
            return;
        }
        if (client.topic_filters.iter()).all(|filter| filter.starts_with(SHARE_PREFIX)) {
            let text = "Its session did not outlive its last connection. A shared group keeps its jobs meanwhile only if it is declared, or has another member.";
            return findings.add(Info, "session-not-kept", text);
        }
        let (cause, how) = match (client.session_clean, client.protocol_version) {
            (true, 5) => (Cause::CleanStart, "It connects with Clean Start"),
            (true, _) => (Cause::CleanStart, "It connects with Clean Session"),
            (false, _) => (
                Cause::SessionNotKept,
                "Its session had expired, or was ended",
            ),
        };
        let text = format!(
            "Its session did not outlive its last connection, so it has missed what was published while it was away. {how}."
        );
        findings.explain(Warning, "session-not-kept", cause, text);
    }

    fn severity_of(
        &self,
        problem: &Problem,
        kind: Option<ProblemKind>,
        cause: Option<Cause>,
    ) -> Severity {
        let is_filter = matches!(kind, Some(ProblemKind::SubscriptionRefused(_)));
        let is_granted = is_filter
            && problem.count == 1
            && self
                .evidence
                .client
                .iter()
                .any(|client| client.topic_filters.contains(&problem.topic));
        match (self.is_current(&problem.at), self.is_recent(&problem.at)) {
            _ if is_granted || cause == Some(Cause::Purged) => Info,
            // a refused subscription is missed for as long as the connection lasts
            (true, is_recent) if (is_recent || is_filter) && cause != Some(Cause::OfflineQos0) => {
                Error
            }
            (false, false) => Info,
            _ => Warning,
        }
    }

    /// Why a member of a shared group may get nothing, if the strategy does not share evenly.
    fn starvation(&self, filters: &[String]) -> Option<String> {
        let filter = filters
            .iter()
            .find(|filter| filter.starts_with(SHARE_PREFIX))?;
        let how = match &*self.strategy {
            "sticky" => "gives all messages to one member for as long as that is connected",
            "hash-client" => "gives all messages of a publisher to one member",
            "hash-topic" => "gives all messages of a topic to one member",
            "local-first" => "prefers the members that are close to the publisher",
            _ => return None,
        };
        Some(format!(
            "It has got nothing through {filter:?}: the strategy {} {how}. To share the messages evenly, set mqtt.shared.strategy to round-robin.",
            self.strategy
        ))
    }

    fn check_filters(&self, client: &Client, findings: &mut Findings) {
        // the topics are a sample, which may lack one that a filter evidently matches
        let is_proven = client.subscription_count == 1 && client.counters.sent_rate > 0.0;
        for (filter, topic) in self.near_misses.iter().filter(|_| !is_proven) {
            findings.explain(Warning, "mistyped-filter", Cause::MistypedFilter, format!("The filter {filter:?} may be mistyped: it matches no topic that was seen, but messages are published to {topic:?}{}.", syntax_hint(filter)));
        }
        let has_drops = self.evidence.problems.iter().any(|problem| {
            problem.kind == "dropped"
                && (self.is_current(&problem.at) || self.is_recent(&problem.at))
        });
        let has_matched = has_drops
            || client.counters.messages_sent > 0
            || client.queue + client.inflight_count > 0;
        match &client.topic_filters[..] {
            [] => {
                let is_publisher = client.counters.messages_received > 0;
                let severity = if is_publisher { Info } else { Warning };
                let text = "It has no subscriptions, so it receives nothing.";
                findings.add(severity, "no-subscriptions", text);
            }
            // a link that is down explains why nothing has arrived
            _ if self
                .evidence
                .broken_links
                .iter()
                .any(|link| link.relay.is_none()) => {}
            filters if client.online && !has_matched && self.near_misses.is_empty() => {
                if let Some(text) = self.starvation(filters) {
                    return findings.add(Warning, "group-strategy", text);
                }
                let which = if let [only] = filters {
                    format!("filter {only:?}")
                } else {
                    "filters".to_owned()
                };
                // a command topic may be silent for months
                findings.add(
                    Info,
                    "nothing-matched",
                    format!("No message has matched its {which} yet. If one should have, corqtt ctl trace --topic FILTER shows what is published there, and what is refused."),
                );
            }
            _ => {}
        }
    }
}

fn check_backlog(client: &Client, findings: &mut Findings) {
    if !client.online {
        return;
    }
    let (inflight, secs) = (client.inflight_count, client.counters.unacknowledged_secs);
    let waiting = format!("It has {}", counted(inflight, "unacknowledged message"));
    if inflight > 0 && secs >= STUCK_SECS {
        let text = format!("{waiting}, and has sent no acknowledgement for at least {secs} s.");
        findings.explain(
            Error,
            "no-acknowledgements",
            Cause::NoAcknowledgements,
            text,
        );
    } else if inflight >= MANY_IN_FLIGHT || inflight as u64 >= client.counters.messages_sent.max(1)
    {
        findings.add(Warning, "no-acknowledgements", format!("{waiting}."));
    }
    if client.counters.unread_bytes > 0 {
        let text = format!(
            "It reads slowly or not at all: its socket is full, and {} more bytes wait.",
            client.counters.unread_bytes
        );
        findings.explain(Warning, "slow-reader", Cause::SocketFull, text);
    }
    if client.queue > 0 {
        let (queued, meaning) = (
            counted(client.queue, "message"),
            Cause::Backlog.explanation().meaning,
        );
        let text = format!("{queued} queued behind {inflight} in flight: {meaning}.");
        findings.explain(Warning, "backlog", Cause::Backlog, text);
        findings.last().about = Some(About::Queue);
    }
}

fn check_overlap(client: &Client, findings: &mut Findings) {
    let Some(overlap) = &client.overlap else {
        return;
    };
    let id = client.id.to_lowercase();
    let (severity, effect) = if overlap.copy_per_identifier {
        (
            Info,
            "once for each Subscription Identifier. Node-RED needs that. Most other libraries then run their callbacks twice; mqtt.options.overlapping-subscriptions: auto gives them one copy",
        )
    } else {
        let may_be_node_red = id.contains("node") && id.contains("red");
        (
            if may_be_node_red { Warning } else { Info },
            "once, with all Subscription Identifiers. Node-RED ignores such a message. For Node-RED, set mqtt.options.overlapping-subscriptions to copy-per-identifier",
        )
    };
    let filters = &overlap.filters;
    let text = format!("A message that matches both of its filters {filters:?} is sent {effect}.");
    findings.add(severity, "overlapping-subscriptions", text);
}

fn check_names(client: &Client, findings: &mut Findings) {
    let Some(names) = &client.publisher_names else {
        return;
    };
    if client.counters.messages_received > 0 {
        let user = match &names.username {
            Some(name) => format!(" and the user {name:?}"),
            None if client.username.is_empty() => ", and no user".to_owned(),
            None => ", and no user, because its login has not proved its user name".to_owned(),
        };
        let (filters, id) = (&names.filters, &client.id);
        let text = format!("Its messages to {filters:?} name the client id {id:?}{user}.");
        findings.add(Info, "publisher-names", text);
    }
    let is_named = |filter: &&String| {
        let own = TopicFilter::parse(filter).ok();
        let mut listed = names
            .filters
            .iter()
            .flat_map(|text| TopicFilter::parse(text));
        listed.any(|listed| own.is_some_and(|own| own.overlaps(listed)))
    };
    let mut filters = client.topic_filters.iter();
    if let Some(filter) = filters
        .find(is_named)
        .filter(|_| client.protocol_version < 5)
    {
        let text = format!(
            "It speaks MQTT 3, so it gets the messages of {filter:?} without their publishers' names. Those need MQTT 5."
        );
        findings.add(Info, "publisher-names", text);
    }
}

fn check_rewrite(client: &Client, findings: &mut Findings) {
    let Some(rewrite) = &client.rewrite else {
        return;
    };
    let listed = |pairs: &[Layouts]| {
        let words = |Layouts { client, broker }: &Layouts| format!("{client:?} to {broker:?}");
        Vec::from_iter(pairs.iter().take(PAIRS_SHOWN_MAX).map(words)).join(", ")
    };
    let filters = match listed(&rewrite.filters) {
        none if none.is_empty() => none,
        filters => format!(", and so its filters {filters}"),
    };
    let text = format!(
        "Its listener rewrites {}{filters}. Rules and the other findings have the broker's layout.",
        listed(&rewrite.patterns)
    );
    findings.add(Info, "rewritten", text);
    for filter in &rewrite.unrewritten_filters {
        let text = format!(
            "The filter {filter:?} was not rewritten, so it misses the messages in the broker's layout. Next step: have the client subscribe with a filter that lies wholly inside a pattern: with its levels, and without #."
        );
        findings.add(Warning, "filter-not-rewritten", text);
    }
}

/// An address without its port.
fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

fn is_takeover(end: &Disconnect) -> bool {
    cause_of(end) == Some(Cause::DuplicateId)
}

/// No device can have the client id of a bridge or sink, so a takeover of its session is a move between nodes.
fn is_move(end: &Disconnect) -> bool {
    SessionKind::of(&end.id) != SessionKind::Client && is_takeover(end)
}

fn is_planned(end: &Disconnect) -> bool {
    end.reason.starts_with(PLANNED) || is_move(end)
}

fn cause_of(end: &Disconnect) -> Option<Cause> {
    Cause::named(end.cause.as_deref()?)
}

/// The finding's name, which is coarser than that of `cause`, and its text.
fn describe(
    problem: &Problem,
    kind: Option<ProblemKind>,
    cause: Option<Cause>,
) -> (&'static str, String) {
    let why = cause.map_or(&*problem.reason, |cause| cause.explanation().meaning);
    let (name, noun, fate) = match (kind, cause) {
        (Some(kind @ ProblemKind::PublishRefused(_)), _) => {
            (kind.name(), "published message", "refused")
        }
        (Some(kind @ ProblemKind::SubscriptionRefused(_)), _) => {
            (kind.name(), "subscription", "refused")
        }
        (_, Some(Cause::ReadDenied)) => ("denied", "message", "for it dropped"),
        (_, Some(Cause::QueueFull | Cause::QueueRejects)) => {
            ("queue-full", "message", "for it dropped")
        }
        (_, Some(Cause::SlowReader)) => ("slow-reader", "message", "for it dropped"),
        _ => ("dropped", "message", "for it dropped"),
    };
    let subject = match kind {
        Some(ProblemKind::SubscriptionRefused(_)) => labelled("Last filter", &problem.topic),
        _ => labelled("Last topic", &problem.topic),
    };
    let (what, rule) = (
        counted(problem.count, noun),
        labelled("Rule", &problem.rule),
    );
    let why = (problem.output.as_ref()).map_or_else(
        || why.to_owned(),
        |name| format!("the output {name} has no room"),
    );
    (name, format!("{what} {fate}: {why}.{subject}{rule}"))
}

/// A further sentence, unless `text` is empty.
fn labelled(label: &str, text: &str) -> String {
    if text.is_empty() {
        String::new()
    } else {
        format!(" {label}: {text:?}.")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn warnings_after_takeover(id: &str) -> Vec<&'static str> {
        let end = json!({
            "id": id, "username": "", "ip": "unix", "cause": "duplicate-id", "at": rfc3339(0), "node": "c01",
            "reason": "broker: its client id is connected to another node",
        });
        let evidence = Evidence {
            disconnects: vec![serde_json::from_value(end).expect("a disconnect")],
            ..Evidence::default()
        };
        let case = Case {
            id,
            username: "",
            clients_of_user: &[],
            evidence: &evidence,
            bans: &[],
            holder: Some("c02".to_owned()),
            missing_nodes: &[],
            lacks_majority: false,
            near_misses: Vec::new(),
            strategy: String::new(),
            now_ms: 0,
        };
        let findings = case.findings().into_iter();
        let warnings = findings.filter(|finding| finding.severity <= Warning);
        warnings.map(|finding| finding.cause).collect()
    }

    #[test]
    fn a_sink_that_moves_between_nodes_is_not_two_devices() {
        assert_eq!(warnings_after_takeover("$bridge:$sink-a"), ["moving"]);
        assert!(warnings_after_takeover("sensor").contains(&"duplicate-id"));
    }
}
