// SPDX-License-Identifier: Apache-2.0
//! One shard: a thread's connections, sessions and subscriptions, and the event loop that serves them in turns.
//!
//! ```text
//!            ┌────────────────────────── one turn ──────────────────────────┐
//!  sockets ─►│ read ─► decode ─► session ─► router ─► streams ─► flush once │─► sockets
//!  inbox  ──►│          (codec)             (topics)   per connection       │─► other shards
//!  timer  ──►└──────────────────────────────────────────────────────────────┘
//! ```
//!
//! * A connection is a slot in a table, not a task. An idle plain TCP connection has no channel or buffer of its own.
//! * [`Shard::turn`] is plain synchronous code; a driver only waits for the shard's one epoll descriptor.
//! * Shards share no connections or sessions. What another shard must know of them travels as batches through its inbox.
//! * Work is counted, so that a turn ends soon however much there is to do. The rest continues in the next turn.
#![forbid(unsafe_code)]

mod access;
mod bridge;
mod caller;
mod cluster;
mod config;
pub mod delayed;
mod event_loop;
mod flows;
mod groups;
pub mod hooks;
mod limited;
mod limits;
mod mqtt;
mod net;
mod node;
mod observe;
pub mod outputs;
mod persist;
mod publisher_names;
mod rate;
mod recent;
mod retained;
mod route;
mod routed;
mod shard;
pub mod sinks;
mod slot;
mod socket;
mod sparkplug;
pub mod tenants;
mod waiter;

pub use bridge::{
    ALL_TENANTS_PROPERTY, BridgeRequest, BridgeSession, GENERATED_ID_RECORD, NAMED_ID_RECORD,
    RECORD_PREFIX, RETRY_TOPIC, VIA_PROPERTY, lasting_connect,
};
pub use caller::Outcome;
pub use caller::ReplyTo;
pub use config::{
    Capabilities, Certificates, Config, DeclaredGroup, GroupSettings, Limits, Listener,
    MqttSettings, Network, Networks, Options, Overlapping, Runtime,
};
pub use corqtt_session::SessionKind;
pub use corqtt_session::{Cause, DropReason, Explanation, QueueFull, Threshold, Unit};
pub use limited::Limited;
pub use limits::memory::{RESIDENT_CODE_BYTES, memory_share};
pub use mqtt::sessions::NameHasher;
pub use node::ban_table::{Ban, BanTarget};
pub use node::state::NodeState;
pub use publisher_names::NamedTopics;
pub use socket::listener::{
    BindError, Bound, Place, bind, bind_udp, bind_unix, listen_alone, open_each,
};

pub use event_loop::message::{DrainStep, HandOff, Relayed, ToShard};
pub use flows::mqtt::delayed::orders::{Cancelled, DelayQueueReport, DelayRequest, QueueVersion};
// `Probe`, and any type of answer that is declared beside it
pub use flows::event_loop::driver::{
    Driven, StartError, Starting, glommio_available, locked_memory_kib, start,
};
pub use flows::observe::causes::ShardCauses;
#[cfg(feature = "doubles")]
pub use flows::observe::census::{Census, SessionUse};
pub use flows::observe::probing::*;
pub use flows::outputs::spools::SpoolRequest;
pub use mqtt::problems::{Problem, ProblemKind};
pub use observe::attempts::{Attempts, LastFailure};
pub use observe::cause_log::{AffectedClient, CauseReport};
pub use observe::group_figures::{GroupFigures, GroupName};
pub use observe::group_report::{GroupPart, GroupSelection, MemberReport, SegmentReport};
pub use observe::metrics::Clients;
pub use observe::probe::{
    ClientHistory, Naming, Overlap, RetainedSearch, RetainedSlice, Rewriting,
};
pub use observe::probe::{
    ClientReport, Measure, Purged, QueuePage, Ranking, Rebalancing, Subscriber, Tapped,
};
pub use observe::pruning::{Glob, OfflineSession, RetainedPruning, RetainedStep, SessionPruning};
pub use observe::topic_rates::TopicRate;
pub use observe::trace::{Trace, TraceEvent, TraceOptions};
pub use persist::commit_delay::COMMIT_HOLD_MAX;
pub use persist::store_port::Restored;
pub use shard::{Ports, Shard};

/// A named step in the order of commits and packets. In a build with the doubles, `CORQTT_CRASH_AT=NAME:N` aborts the
/// process when it reaches that step for the Nth time.
///
/// | name | when |
/// |---|---|
/// | commit | a batch is durable, and none of its waiters has continued |
/// | puback | before a PUBACK that waited is written |
/// | received | before a PUBREC that waited is written |
/// | pubrec-sent | PUBREL came |
/// | pubrel-kept | before a PUBCOMP that waited is written |
/// | begun | a packet id is durable, before its PUBLISH |
/// | publish-sent | PUBACK or PUBREC came |
/// | pubrec-kept | a PUBREC is durable, before its PUBREL |
/// | pubcomp | PUBCOMP came |
/// | freed | a PUBCOMP is durable, before its packet id is free |
/// | connack | a session is durable, before CONNACK |
/// | suback | before a SUBACK or UNSUBACK that waited is written |
/// | forward | a message's intent record is durable, before other shards get the message |
/// | settled | another shard's items are durable, before their cumulative ack |
/// | page | a page of a stored queue has come |
/// | lend | a page of an ended session's queue was passed on, before its commit |
/// | stage | a page of a session that moves here has come, before its commit |
/// | due | a delayed message was published, before its commit |
/// | discard | the store has deleted a part of a discarded queue |
/// | migrate | the store has committed a step of its migration |
#[cfg(feature = "doubles")]
pub fn crash_point(name: &str) {
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicU64, Ordering};
    static WANTED: OnceLock<Option<(String, u64)>> = OnceLock::new();
    static PASSED: AtomicU64 = AtomicU64::new(0);
    let wanted = WANTED.get_or_init(|| {
        let wanted = std::env::var("CORQTT_CRASH_AT").ok()?;
        let (name, count) = wanted.split_once(':')?;
        Some((name.to_owned(), count.parse().ok()?))
    });
    if let Some((wanted, count)) = wanted
        && wanted == name
        && PASSED.fetch_add(1, Ordering::Relaxed) + 1 == *count
    {
        std::process::abort();
    }
}

#[cfg(not(feature = "doubles"))]
#[inline]
pub const fn crash_point(_name: &str) {}
