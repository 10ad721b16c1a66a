// SPDX-License-Identifier: Apache-2.0
//! Settings whose value is one word (or comqtt's number for it) out of a few.

/// One value of a choice. Any of `words` selects it, and the first word is its name.
#[derive(Debug)]
pub(super) struct Choice {
    pub(super) words: &'static [&'static str],
}

impl Choice {
    pub(super) fn name(&self) -> &'static str {
        self.words[0]
    }

    /// Whether `text` is one of the choice's words, ignoring upper and lower case.
    pub(super) fn matches(&self, text: &str) -> bool {
        self.words
            .iter()
            .any(|word| word.eq_ignore_ascii_case(text))
    }
}

macro_rules! choices {
    ($(#[$meta:meta])* $vis:vis $name:ident { $($(#[$variant_meta:meta])* $variant:ident = $first:literal $(| $also:literal)*),+ $(,)? }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        $vis enum $name {
            $($(#[$variant_meta])* $variant),+
        }

        impl $name {
            pub(super) const CHOICES: &'static [Choice] = &[$(Choice { words: &[$first $(, $also)*] }),+];
            const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// The variant at this index of `CHOICES`, which has the order of the enum.
            pub(super) fn nth(index: usize) -> Self {
                Self::ALL[index]
            }

            /// The value's name in settings and log lines.
            #[must_use]
            $vis fn name(self) -> &'static str {
                Self::CHOICES[self as usize].name()
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

choices! {
    /// The store for sessions, their queued messages, and retained messages.
    pub StorageWay {
        Memory = "memory" | "0",
        Redb = "redb" | "1" | "bolt",
        Fjall = "fjall" | "2" | "badger",
        Redis = "redis" | "3",
    }
}

choices! {
    /// How a client gets a message that matches several of its subscriptions with Subscription Identifiers.
    #[non_exhaustive]
    pub Overlapping {
        Auto = "auto",
        OneCopy = "one-copy",
        CopyPerIdentifier = "copy-per-identifier",
    }
}

choices! {
    /// The MQTT version of a bridge.
    pub(super) Protocol {
        V31 = "3.1",
        V311 = "3.1.1",
        V5 = "5" | "5.0",
    }
}

choices! {
    /// Which way a bridge's rule carries messages.
    pub(super) Direction {
        Out = "out",
        In = "in",
        Both = "both",
    }
}

choices! { /// What identifies a client at login.
    pub AuthWay {
        Anonymous = "anonymous" | "0",
        Username = "username" | "1",
        ClientId = "clientid" | "2",
    }
}

choices! {
    /// Where user names, passwords and access rules come from.
    pub AuthSource {
        Free = "free" | "0",
        Redis = "redis" | "1",
        Mysql = "mysql" | "2",
        Postgresql = "postgresql" | "3",
        Http = "http" | "4",
        File = "file" | "5",
        Jwt = "jwt" | "6",
    }
}

choices! {
    /// Which name of a verified client certificate is the user name.
    pub CertificateUser {
        Off = "off",
        CommonName = "cn",
        /// The first DNS name among the subject's alternative names.
        AlternativeName = "san",
    }
}

choices! {
    /// Which part of a verified client certificate's subject is the tenant.
    pub CertificateTenant {
        Off = "off",
        Organization = "o",
        OrganizationalUnit = "ou",
    }
}

choices! {
    /// Where events are bridged to.
    pub BridgeWay {
        Off = "none" | "0",
        Kafka = "kafka" | "1",
    }
}

choices! {
    /// What a full buffer of events does.
    pub BufferFull {
        DropOldest = "drop-oldest",
        Refuse = "refuse",
    }
}

choices! {
    /// The events that a webhook can take.
    pub EventName {
        Connected = "client.connected",
        Disconnected = "client.disconnected",
        Subscribed = "session.subscribed",
        Unsubscribed = "session.unsubscribed",
        Publish = "message.publish",
    }
}

choices! {
    /// The driver that runs a shard's event loop.
    pub Runtime {
        /// glommio, or epoll where io_uring is denied or the memlock limit is too low.
        Auto = "auto",
        Glommio = "glommio",
        Epoll = "epoll",
    }
}

choices! {
    /// What a node in a cluster does at SIGTERM.
    pub Leave {
        /// Disconnects the clients so that they move to other nodes, and stays a member.
        Drain = "drain",
        /// Leaves permanently: hands the sessions over, and leaves the Raft group if that has succeeded.
        Leave = "leave",
        Now = "now",
    }
}

choices! {
    /// Whether this node founds a cluster.
    pub RaftBootstrap {
        No = "false" | "0" | "no" | "off",
        Yes = "true" | "1" | "yes" | "on",
        /// A new node founds a cluster even if seeds of another cluster answer.
        Force = "force",
    }
}

choices! {
    /// What happens to a message for a session whose queue is full.
    pub QueueFull {
        DropOldest = "drop-oldest",
        DropNew = "drop-new",
        Reject = "reject",
        Disconnect = "disconnect",
    }
}

choices! {
    /// How a shared group chooses the member for a message.
    pub GroupStrategy {
        RoundRobin = "round-robin",
        Random = "random",
        /// The same member for as long as it is available.
        Sticky = "sticky",
        /// By a hash of the publisher's client id.
        HashClient = "hash-client",
        /// By a hash of the topic.
        HashTopic = "hash-topic",
        /// Members on the publisher's shard first.
        LocalFirst = "local-first",
    }
}

choices! {
    /// What happens to a message for a peer whose outbox is full.
    pub OutboxFull {
        Refuse = "refuse",
        DropOldest = "drop-oldest",
    }
}

choices! {
    /// What a node that is cut off from the cluster's majority does with QoS 1 and 2 publishes.
    pub MinorityPublish {
        Hold = "hold",
        Accept = "accept",
    }
}

choices! {
    /// The form of log lines.
    pub LogFormat {
        Text = "text" | "0",
        Json = "json" | "1",
    }
}

choices! {
    /// Where log lines go.
    pub(super) LogOutput {
        Console = "console" | "0",
        File = "file" | "1",
        Both = "both" | "2",
    }
}

choices! {
    /// A listener's protocol.
    pub(super) ListenerKind {
        Tcp = "tcp",
        Tls = "tls",
        Ws = "ws",
        Wss = "wss",
        Unix = "unix",
        Quic = "quic",
    }
}

choices! {
    /// The oldest TLS version that a listener accepts.
    pub TlsVersion {
        Tls12 = "1.2",
        Tls13 = "1.3",
    }
}

/// comqtt's ways to find nodes; all of them mean memberlist here.
pub(super) const DISCOVERY_WAYS: &[Choice] = &[Choice {
    words: &["memberlist", "0", "1", "2", "3", "serf", "mdns"],
}];

/// comqtt's raft implementations; both mean openraft here.
pub(super) const RAFT_IMPLS: &[Choice] = &[Choice {
    words: &["openraft", "0", "1"],
}];
