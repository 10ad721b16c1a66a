// SPDX-License-Identifier: Apache-2.0
//! The table of causes for refused, dropped and unstable clients.
//!
//! A row has the cause's name, its class ([`Unit`]), the sentences of `corqtt ctl status` and `corqtt ctl why`, and the
//! [`DropReason`]s that it explains, each with its label in metrics. The table is in this crate because no lower one drops
//! messages. Tests hold the alert rules to it, and `scripts/reference.sh` makes `docs/reference/causes.md` of it.

const FIVE_MINUTES_MS: u64 = 300_000;
const DAY_MS: u64 = 24 * 3600 * 1000;

/// The class of a cause: what its count counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Connections that ended before their CONNACK.
    Refusals,
    /// Connections that ended after it.
    Disconnects,
    Publishes,
    Subscriptions,
    Wills,
    /// Times that the broker stopped reading from a publisher.
    Pauses,
    /// Messages that were dropped although their publisher may have got an acknowledgement.
    Losses,
    /// Messages that were dropped at a limit, and had QoS 0 or were refused.
    Drops,
    /// Messages that were dropped because MQTT or a rule asks for it.
    Discards,
    /// Messages that wait now.
    Waiting,
    /// Clients that are in some state now.
    Clients,
}

impl Unit {
    /// For how long an event counts, and that time in words. A state has no words.
    #[must_use]
    pub const fn period(self) -> (u64, &'static str) {
        match self {
            Self::Losses => (DAY_MS, " in the last day"),
            // the sweep replaces a state, and may take minutes for a million sessions
            Self::Waiting | Self::Clients => (DAY_MS, ""),
            _ => (FIVE_MINUTES_MS, " in the last five minutes"),
        }
    }

    /// The noun and the verb behind a count.
    #[must_use]
    pub const fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Refusals => ("connection", " refused"),
            Self::Disconnects => ("connection", " ended"),
            Self::Publishes => ("published message", " refused"),
            Self::Subscriptions => ("subscription", " refused"),
            Self::Wills => ("will", " refused"),
            Self::Pauses => ("pause", " of a publisher"),
            Self::Losses => ("message", " lost"),
            Self::Drops | Self::Discards => ("message", " dropped"),
            Self::Waiting => ("message", " waiting"),
            Self::Clients => ("client", ""),
        }
    }
}

/// From when on a cause is reported. A healthy fleet stays below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Threshold {
    /// Neither a scanner nor a poor network causes it.
    Once,
    /// It is more than somebody's attempt by hand: three times for one client, or five times in all.
    Repeated,
    /// A large fleet always has some of it, so it must happen this often to one client or address.
    PerClient(u64),
    /// An operator or MQTT has made the message needless.
    Never,
}

impl Threshold {
    /// Whether a client with `count` is named, when all clients together have `total`.
    #[must_use]
    pub const fn is_reached(self, count: u64, total: u64) -> bool {
        match self {
            Self::Once => total > 0,
            Self::Repeated => count >= 3 || total >= 5,
            Self::PerClient(minimum) => count >= minimum,
            Self::Never => false,
        }
    }
}

#[derive(Debug)]
pub struct Explanation {
    /// For programs.
    pub name: &'static str,
    pub unit: Unit,
    pub threshold: Threshold,
    pub meaning: &'static str,
    pub next_step: &'static str,
}

macro_rules! causes {
    ($(
        $(#[$when:meta])*
        $cause:ident $name:literal, $unit:ident, $threshold:expr, $meaning:literal, $next_step:literal
        $(, $(#[$doc:meta])* $reason:ident = $label:literal)*;
    )*) => {
        /// In the order in which operators are told.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Cause {
            $($(#[$when])* $cause,)*
        }

        impl Cause {
            pub const ALL: &[Self] = &[$(Self::$cause,)*];

            #[must_use]
            pub const fn explanation(self) -> &'static Explanation {
                use Threshold::{Never, Once, PerClient, Repeated};
                match self {
                    $(Self::$cause => &Explanation {
                        name: $name,
                        unit: Unit::$unit,
                        threshold: $threshold,
                        meaning: $meaning,
                        next_step: $next_step,
                    },)*
                }
            }
        }

        /// Why a message did not reach a client. Nodes exchange its label, never its number.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum DropReason {
            $($($(#[$doc])* $reason,)*)*
        }

        impl DropReason {
            pub const ALL: &[Self] = &[$($(Self::$reason,)*)*];

            /// The `reason` in metrics and in the API.
            #[must_use]
            pub const fn label(self) -> &'static str {
                match self {
                    $($(Self::$reason => $label,)*)*
                }
            }

            #[must_use]
            pub const fn cause(self) -> Cause {
                match self {
                    $($(Self::$reason => Cause::$cause,)*)*
                }
            }
        }
    };
}

causes! {
    QueueFull "queue-full", Losses, Once,
        "the subscriber's queue is full",
        "bring the subscriber back or speed it up, or raise queue-messages, queue-bytes or queued-bytes",
        QueueFullOldest = "queue-full-oldest",
        QueueFullNew = "queue-full-new";
    MemoryFull "memory-full", Losses, Once,
        "the broker reached its memory limit",
        "raise memory-max, or find the longest queues with corqtt ctl clients --sort queue",
        /// A QoS 0 message for a slow reader, a new message for a queue, or a queued message that made room for a new one.
        MemoryMax = "memory-max";
    TooLargeForSubscriber "too-large-for-subscriber", Losses, Once,
        "larger than the subscriber's Maximum Packet Size",
        "raise the subscriber's Maximum Packet Size, or send smaller messages",
        /// `[MQTT5-3.1.2-25]`; also a message that is larger than the largest MQTT packet.
        TooLarge = "too-large";
    CopyTooLarge "copy-too-large", Losses, Once,
        "the topic of their copy for a sink or a Sparkplug host would be longer than MQTT allows",
        "have the publisher use a shorter topic",
        CopyTooLarge = "copy-too-large";
    OutboxFull "outbox-full", Losses, Once,
        "the outbox for the subscriber's node was full",
        "bring that node back or remove it, as corqtt ctl nodes shows, or raise cluster.outbox-bytes",
        /// The message was refused, or was an old entry that made room.
        OutboxFull = "outbox-full";
    OutboxRefused "outbox-refused", Losses, Once,
        "they came from an outbox, and the peer's queue or store was full",
        "check the disks, and find the longest queues with corqtt ctl clients --sort queue",
        /// No publisher waited for the message any more.
        OutboxRefused = "outbox-refused";
    NodeRemoved "node-removed", Losses, Once,
        "they were in the outbox for a node that was removed",
        "have their publishers send them again if they matter",
        NodeRemoved = "node-removed";
    Stranded "stranded", Losses, Once,
        "their session was replaced while its node was unreachable",
        "check the network between the nodes, and have their publishers send them again if they matter",
        /// The message could not follow its session to another node: it was in flight with QoS 2, or has no subscriber now.
        /// Also a message that a peer routed before the peer was declared dead, and that arrived too late.
        Stranded = "stranded";
    GroupDeserted "group-deserted", Losses, Once,
        "a shared group had no member left",
        "declare the group in mqtt.shared.declared, which keeps its backlog",
        /// The message was in the group's backlog, or with its last member.
        GroupDeserted = "group-deserted";

    MqttOnTls "mqtt-on-tls-port", Refusals, Once,
        "the client speaks MQTT without TLS, and the listener needs TLS",
        "turn TLS on in the client, or give it the port of a plain listener";
    TlsOnPlain "tls-on-plain-port", Refusals, PerClient(3),
        "the client speaks TLS, and the listener does not",
        "give the client the port of a TLS listener, or turn its TLS off";
    HttpOnMqtt "http-on-mqtt-port", Refusals, PerClient(3),
        "the client speaks HTTP or WebSocket, and the listener does not",
        "give the client the port of a WebSocket listener, or change its URL from ws:// or wss:// to mqtt:// or mqtts://";
    NotMqtt "not-mqtt", Refusals, PerClient(3),
        "the client does not begin with a valid CONNECT or TLS handshake",
        "check the client's port and protocol, or block a scanner at the firewall";
    CaUnknown "ca-not-trusted", Refusals, Once,
        "the client does not trust the CA of the listener's certificate",
        "give the client that CA, and put any intermediate certificates into the listener's certificate file";
    CertificateRejected "certificate-rejected", Refusals, Once,
        "the client rejects the listener's certificate, usually because it expects another host name",
        "connect by a name that the certificate has, or issue one with that name; also check the client's CA and clock";
    CertificateOutOfDate "certificate-out-of-date", Refusals, Once,
        "by the client's clock, the listener's certificate has expired or is not valid yet",
        "set the client's clock, or renew the certificate";
    CertificateMissing "client-certificate-missing", Refusals, PerClient(3),
        "the listener needs a client certificate, and the client shows none",
        "give the client its certificate and key";
    CertificateInvalid "client-certificate-invalid", Refusals, Once,
        "the client's certificate is expired, revoked, from another CA or otherwise unusable",
        "issue the client a new certificate from the CA that the listener trusts";
    TlsFailed "tls-failed", Refusals, PerClient(3),
        "the TLS handshake fails",
        "check that the client offers TLS 1.2 or 1.3 with ECDHE and an AEAD cipher, and names a valid host";
    ProxyUnexpected "proxy-header-unexpected", Refusals, Once,
        "the connection begins with a PROXY protocol header that the listener does not expect",
        "add the load balancer's address to the listener's proxy-protocol-from";
    ProxyInvalid "proxy-header-invalid", Refusals, PerClient(3),
        "the listener expects a PROXY protocol header from this address, and gets no valid one",
        "have the load balancer send it, or take the address out of proxy-protocol-from";
    WebSocketFailed "websocket-failed", Refusals, PerClient(3),
        "the WebSocket handshake fails",
        "have the client use WebSocket with the subprotocol mqtt, and check the reverse proxy and allowed-origins";
    ConnectTimeout "connect-timeout", Refusals, PerClient(3),
        "the handshake and CONNECT take longer than connect-timeout",
        "check the client's network, port and protocol, or raise mqtt.limits.connect-timeout";
    ConnectionLimit "connection-limit", Refusals, Once,
        "a limit on connections is reached",
        "raise that limit, or find who uses it up with corqtt ctl clients";
    LoginRefused "login-refused", Refusals, Repeated,
        "the login is wrong or missing",
        "correct the client's user name and password, or check the user with corqtt ctl users";
    TokenRefused "token-refused", Refusals, Repeated,
        "the token is not accepted",
        "have the client fetch a new token and send it whole, without Bearer, and compare its claims with the auth source's settings";
    RoleUnknown "role-unknown", Refusals, Once,
        "the user has a role that the node's users file does not define",
        "define the role under roles in the users file, or change the user's roles with corqtt ctl users roles";
    LoginUnchecked "login-unchecked", Refusals, Repeated,
        "the auth source fails or is overloaded",
        "check the database or service that holds the logins; the log names it";
    IdOfOtherUser "client-id-of-other-user", Refusals, Once,
        "the client id belongs to another user's session",
        "give the client its own id, or end that session with corqtt ctl kick CLIENT --end-session";
    IdReserved "client-id-reserved", Refusals, Once,
        "username-as-client-id gives the client id to another user",
        "give the client an id that is no such user's name";
    IdInvalid "client-id-invalid", Refusals, Once,
        "the client id is empty, reserved or too long",
        "give the client another id";
    WillForbidden "will-forbidden", Refusals, Once,
        "the client may not publish to the topic of its will",
        "correct the will's topic, or allow it with corqtt ctl users acl";
    WillDelayed "will-delayed", Refusals, Once,
        "the topic of the client's will is below $delayed/",
        "give the will its real topic, and in MQTT 5 a Will Delay Interval";
    Banned "banned", Refusals, Once,
        "the client's id, user or address is banned",
        "corqtt ctl ban lists the bans, and --lift ends one";
    TenantUnknown "tenant-mismatch", Refusals, Once,
        "the login names no tenant, an unknown one, or not that of the listener",
        "compare the user's tenant with corqtt ctl tenants, and check the client's port";
    TenantSuspended "tenant-suspended", Refusals, Once,
        "the client's tenant is suspended",
        "corqtt ctl tenants resume ends that";
    TenantFull "tenant-full", Refusals, Once,
        "the client's tenant is at its quota of connections or sessions",
        "raise the quota with corqtt ctl tenants set, or end abandoned sessions";
    Unavailable "server-unavailable", Refusals, PerClient(10),
        "the node cannot serve the client now",
        "check the nodes and their stores with corqtt ctl nodes";

    DuplicateId "duplicate-id", Disconnects, PerClient(3),
        "another connection keeps taking the client id over: two devices or processes share it, or one reconnects without closing its old connection, as after deep sleep",
        "if there are two, give each its own client id, or with username-as-client-id its own user; if there is one, have it send DISCONNECT before it sleeps or reconnects";
    PacketTooLarge "packet-too-large", Disconnects, Once,
        "the client sends a packet above maximum-packet-size",
        "send smaller messages, or raise mqtt.options.capabilities.maximum-packet-size";
    TopicInvalid "topic-invalid", Disconnects, Once,
        "the client publishes to a topic that is empty or has + or #, which only a subscription may have",
        "have it publish to one topic without wildcards";
    ProtocolError "protocol-error", Disconnects, Once,
        "the client breaks the protocol, for example with a misplaced wildcard in a filter",
        "correct what the reason names; corqtt ctl trace CLIENT shows the packets that can be decoded";
    Unsupported "not-supported", Disconnects, Once,
        "the client uses a version or feature that the broker's settings rule out",
        "change the client, or that setting";
    ClientLimit "client-limit", Disconnects, Once,
        "the client exceeds a limit, or sends a message for which there is no room",
        "have the client keep to that limit, or raise it";
    AccessEnded "access-ended", Disconnects, PerClient(3),
        "the client's token has expired, or its login or certificate was withdrawn",
        "check the user with corqtt ctl users and the certificate against ca-cert and crl, or give tokens a longer life";
    AckTimeout "ack-timeout", Disconnects, Once,
        "the worker has held a job for longer than mqtt.shared.ack-timeout",
        "check whether it hangs or forgets to acknowledge, or raise that timeout";
    JobFails "job-fails", Disconnects, Once,
        "the worker goes away with a job that has come back several times; the job becomes a dead letter after mqtt.shared.max-attempts",
        "see the worker's own log for why it crashes";
    KeepAliveTimeout "keep-alive-timeout", Disconnects, PerClient(3),
        "the client keeps missing its keep-alive",
        "check that its network loop runs and that no handler blocks it, or give it a longer keep-alive";
    ConnectionLost "connection-lost", Disconnects, PerClient(5),
        "the client's connection keeps breaking",
        "check whether the client crashes, and the network and the idle timeouts on its way";
    /// Only connections that last less than 10 s count.
    ReconnectLoop "reconnect-loop", Disconnects, PerClient(15),
        "the client connects and disconnects again and again",
        "have it keep one connection open, instead of opening one for each message";
    SessionNotKept "session-not-kept", Disconnects, Once,
        "the subscriber asks to resume its session, but sets no Session Expiry Interval, so nothing is kept while it is away",
        "set a Session Expiry Interval that is longer than its absences, within maximum-session-expiry-interval";
    CleanStart "clean-start", Disconnects, PerClient(3),
        "the subscriber comes and goes with a clean session, so it misses what is published while it is away",
        "turn Clean Session or Clean Start off, and in MQTT 5 set a Session Expiry Interval";

    PublishDenied "publish-denied", Publishes, Once,
        "denied by its access rules",
        "correct the topic, or allow it with corqtt ctl users acl";
    PublishReserved "publish-reserved", Publishes, Once,
        "only the broker publishes below $SYS, whatever the access rules say",
        "have the client publish to a topic outside $SYS";
    PublishOverQuota "publish-over-quota", Publishes, Once,
        "a queue, an output, the store, a tenant's quota or another limit of the broker is full",
        "check corqtt ctl outputs, corqtt ctl clients --sort queue, corqtt ctl tenants and the limits on retained messages";
    PublishInvalid "publish-invalid", Publishes, Once,
        "the topic is not valid for the client, or a hook refuses the message",
        "corqtt ctl trace CLIENT shows the message";
    DelayInvalid "delay-invalid", Publishes, Once,
        "the topic below $delayed/ has no valid delay, or no valid topic behind it",
        "have the client publish to $delayed/SECONDS/TOPIC, with fewer than 42949670 whole seconds, or a Unix time in seconds";
    DelayedFull "delayed-full", Publishes, Once,
        "there is no room for another delayed message in a quarter of queued-bytes, a tenant's share of that, the store or the tenant's queued_bytes",
        "raise that limit, or cancel messages with DELETE /api/v1/delayed";
    RetainedLimit "retained-limit", Publishes, Once,
        "there is no room for another retained message",
        "raise that limit, or delete old messages with corqtt ctl retained";
    SubscriptionDenied "subscription-denied", Subscriptions, Once,
        "denied by its access rules",
        "narrow the filter, or allow it with corqtt ctl users acl; then subscribe again";
    SubscriptionOverQuota "subscription-over-quota", Subscriptions, Once,
        "the client or its tenant has too many subscriptions, or memory is full",
        "use fewer filters with wildcards, or raise mqtt.limits.subscriptions, the tenant's quota or memory-max";
    SubscriptionInvalid "subscription-invalid", Subscriptions, Once,
        "the filter is not valid, has too many levels, or uses a feature that is turned off",
        "correct the filter";
    WillDenied "will-denied", Wills, Once,
        "the will was due, and a rule or a hook forbade it",
        "correct the will's topic, or allow it with corqtt ctl users acl";
    PublishRate "publish-rate", Pauses, Once,
        "the client publishes faster than publish-rate, so its messages are late",
        "slow the client down, or raise mqtt.limits.publish-rate, or the publish-rate of its role";

    QueueRejects "queue-rejects", Drops, Once,
        "the subscriber's queue or its tenant's queued_bytes is full, so publishers are refused",
        "bring the subscriber back or speed it up, or raise queue-messages, queue-bytes or the quota",
        QueueFullRejected = "queue-full-rejected";
    SlowReader "slow-reader", Drops, Once,
        "the subscriber reads too slowly for QoS 0",
        "have the subscriber read faster or narrow its filters, or use QoS 1",
        /// Too many bytes wait for the socket.
        OutBuffer = "out-buffer",
        /// Too many messages wait for the socket.
        WritesPending = "writes-pending";
    StoreFull "store-full", Drops, Once,
        "the store had no room; a publisher with QoS 1 or 2 is then refused",
        "free disk space or raise store-bytes, and find the longest queues with corqtt ctl clients --sort queue",
        /// For the message, for its retained copy, or for the packet id of its QoS 2 publisher.
        StoreFull = "store-full";
    LaneFull "lane-full", Drops, Once,
        "the backlog to another shard or node was full",
        "check the nodes with corqtt ctl nodes, and find the busiest publishers with corqtt ctl top",
        LaneFull = "lane-full";
    Unread "unread-at-takeover", Drops, Once,
        "the publisher was far above its rate, and connected again before the broker had read its QoS 0 messages",
        "slow the client down, have it use QoS 1, or raise publish-rate or its tenant's rate",
        Unread = "unread-at-takeover";
    ReadDenied "read-denied", Discards, Once,
        "denied by its access rules",
        "narrow the subscriber's filter, or let it read the topic with corqtt ctl users acl",
        /// Also a QoS 0 message for a client whose rules have expired and could not be renewed.
        NotAuthorized = "not-authorized";
    TenantDeleted "tenant-deleted", Discards, Once,
        "published in a tenant that has been deleted",
        "if back ends need a tenant's messages, suspend it and let them catch up before you delete it",
        TenantDeleted = "tenant-deleted";
    Expired "expired", Discards, Once,
        "expired before it could be sent",
        "bring the subscriber back sooner, or raise the Message Expiry Interval or maximum-message-expiry-interval",
        Expired = "expired";
    SessionEnded "session-ended", Discards, Once,
        "the session expired, or was ended by a Clean Start, while messages were queued",
        "if the client needs them, turn Clean Start off, and make its Session Expiry Interval longer than its absences",
        /// Also a message whose session ended, or left its group, before the message reached it. A clean session's own
        /// messages in flight do not count.
        SessionEnded = "session-ended";
    OfflineQos0 "offline-qos-0", Discards, Repeated,
        "QoS 0 is not queued for an offline client",
        "if the client needs them, publish and subscribe at QoS 1 or 2",
        /// Also for a connection that takes no messages now.
        Offline = "offline";
    RefusedBySubscriber "refused-by-subscriber", Discards, Once,
        "the subscriber answered with an error code",
        "see the subscriber's own log; corqtt ctl trace CLIENT shows the code",
        RefusedByClient = "refused-by-client";
    Purged "purged", Discards, Never,
        "purged by an operator",
        "have their publishers send them again if they matter",
        Purged = "purged";
    LoginWithdrawn "login-withdrawn", Discards, Never,
        "delayed by a client whose user was then deleted, disabled or banned, or whose id was banned",
        "publish them again if they matter",
        LoginWithdrawn = "login-withdrawn";
    WillSuperseded "will-superseded", Discards, Never,
        "the will's client had connected again",
        "none is needed",
        WillSuperseded = "will-superseded";

    /// While it has acknowledged nothing for 10 s.
    NoAcknowledgements "no-acknowledgements", Waiting, Once,
        "the subscriber is connected, and acknowledges nothing",
        "check whether its message handler hangs, or forgets to acknowledge";
    /// While 100 messages or more wait, and would take it over 10 s.
    Backlog "backlog", Waiting, Once,
        "the subscriber reads or acknowledges more slowly than messages arrive",
        "speed it up, or spread its work over a shared subscription";
    /// While a session is offline with 100 messages or more.
    OfflineQueues "offline-queues", Waiting, Once,
        "the sessions are offline, and may be abandoned, as when a device takes a new client id at each start",
        "give each device a fixed id, and end the sessions that will not return with corqtt ctl sessions prune --offline-for 7d";
    /// From a sixth of `ack-timeout` on.
    JobHeld "job-held", Clients, Once,
        "the worker has held a job for a long time, and will be disconnected at mqtt.shared.ack-timeout",
        "check whether it hangs or forgets to acknowledge, or raise that timeout if jobs take so long";
    MemberAtQos0 "member-at-qos-0", Clients, Once,
        "the worker has joined a group with QoS 0, so it gets none of the group's stored jobs",
        "subscribe with QoS 1, or look at the backlog with corqtt ctl groups NAME --backlog";
    /// While 64 KiB wait behind its socket.
    SocketFull "socket-full", Clients, Once,
        "the subscriber reads slowly or not at all, and its socket is full",
        "check whether its message handler hangs, and its network";
    /// The check looks at a few of the clients that connected last.
    SessionLeftBehind "session-left-behind", Clients, Once,
        "username-as-client-id has given the client a new session, and its messages still wait in the session of the id that it sends",
        "to deliver them, turn that setting off until the queue is empty; then end the old session with corqtt ctl kick CLIENT --end-session";
    /// The check looks at 32 filters of the clients that connected last.
    MistypedFilter "mistyped-filter", Clients, Once,
        "the subscriber has got nothing, and its filter nearly matches a topic that is published",
        "correct the filter or the publisher's topic; case, spaces and every slash count";
}

impl Cause {
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let mut all = Self::ALL.iter().copied();
        all.find(|cause| cause.explanation().name == name)
    }
}

impl DropReason {
    /// `None` for a label of a later release.
    #[must_use]
    pub fn labelled(label: &str) -> Option<Self> {
        let mut all = Self::ALL.iter().copied();
        all.find(|reason| reason.label() == label)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn labels_of(unit: Unit) -> BTreeSet<&'static str> {
        let all = DropReason::ALL.iter();
        all.filter(|reason| reason.cause().explanation().unit == unit)
            .map(|reason| reason.label())
            .collect()
    }

    /// The labels of each selector in a shipped alert.
    fn selectors_of(alert: &str) -> Vec<BTreeSet<&'static str>> {
        let rules = include_str!("../../../configs/prometheus-alerts.yml");
        let mut rules = rules.split("- alert: ");
        let rule = rules.find(|rule| rule.lines().next() == Some(alert));
        let selectors = rule.expect("the alert").split("{reason=~\"").skip(1);
        let patterns = selectors.filter_map(|rest| rest.split('"').next());
        patterns.map(|all| all.split('|').collect()).collect()
    }

    #[test]
    fn the_alert_for_losses_takes_exactly_their_labels() {
        let losses = labels_of(Unit::Losses);
        assert_eq!(selectors_of("CorqttMessagesDropped"), vec![losses; 3]);
    }

    #[test]
    fn the_alert_for_steady_drops_takes_every_drop_at_a_limit() {
        let mut drops = labels_of(Unit::Drops);
        drops.insert(DropReason::RefusedByClient.label());
        assert_eq!(selectors_of("CorqttMessagesKeepDropping"), [drops]);
    }

    #[test]
    fn each_reason_has_its_own_label() {
        for reason in DropReason::ALL {
            assert_eq!(DropReason::labelled(reason.label()), Some(*reason));
        }
    }

    #[test]
    fn each_cause_has_its_own_name() {
        for cause in Cause::ALL {
            assert_eq!(Cause::named(cause.explanation().name), Some(*cause));
        }
    }
}
