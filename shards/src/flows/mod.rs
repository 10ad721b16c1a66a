// SPDX-License-Identifier: Apache-2.0
//! The methods of [`Shard`](crate::Shard). A flow may call any part and any other flow; no part knows a flow.

pub(crate) mod access {
    pub(crate) mod auth_exchange;
    pub(crate) mod ban;
    pub(crate) mod deleted_owner;
    pub(crate) mod judge;
    pub(crate) mod login;
    pub(crate) mod renewal;
    pub(crate) mod revoked;
}
pub(crate) mod cluster {
    pub(crate) mod claim;
    pub(crate) mod hand_over;
    pub(crate) mod lease;
    pub(crate) mod move_pages;
    pub(crate) mod post;
    pub(crate) mod redirect;
    pub(crate) mod relay;
}
pub(crate) mod event_loop {
    pub(crate) mod background;
    pub(crate) mod dispatch;
    pub(crate) mod driver;
    pub(crate) mod shutdown;
    pub(crate) mod sweep;
    pub(crate) mod timeouts;
    pub(crate) mod turn;
}
pub(crate) mod groups {
    pub(crate) mod admit;
    pub(crate) mod borrowing;
    pub(crate) mod declaring;
    pub(crate) mod dispatch;
    pub(crate) mod failures;
    pub(crate) mod holding;
    pub(crate) mod homes;
    pub(crate) mod lend;
    pub(crate) mod letters;
    pub(crate) mod looking_ahead;
    pub(crate) mod members;
    pub(crate) mod ordered;
    pub(crate) mod owning;
    pub(crate) mod parking;
    pub(crate) mod pulls;
    pub(crate) mod reports;
    pub(crate) mod returns;
    pub(crate) mod segments;
    pub(crate) mod serve;
    pub(crate) mod suspects;
}
pub(crate) mod hooks;
pub(crate) mod limits {
    pub(crate) mod backpressure;
    pub(crate) mod longest_queues;
    pub(crate) mod memory_max;
    pub(crate) mod overdraft;
    pub(crate) mod pace;
    pub(crate) mod queued_bytes;
    pub(crate) mod reload;
    pub(crate) mod report;
    pub(crate) mod slow_readers;
    pub(crate) mod throttle;
}
pub(crate) mod mqtt {
    pub(crate) mod accept;
    pub(crate) mod acks;
    pub(crate) mod bridge;
    pub(crate) mod connect;
    pub(crate) mod delayed;
    pub(crate) mod marks;
    pub(crate) mod naming;
    pub(crate) mod overlapping;
    pub(crate) mod packets;
    pub(crate) mod publish;
    pub(crate) mod publish_run;
    pub(crate) mod rewriting;
    pub(crate) mod session;
    pub(crate) mod stored_will;
    pub(crate) mod subscribe;
    pub(crate) mod will;
}
pub(crate) mod net {
    pub(crate) mod accept;
    pub(crate) mod close;
    pub(crate) mod deadline;
    pub(crate) mod decode;
    pub(crate) mod hand_off;
    pub(crate) mod read;
    pub(crate) mod read_ahead;
    pub(crate) mod relayed;
    pub(crate) mod serve;
    pub(crate) mod write;
}
pub(crate) mod observe {
    pub(crate) mod accounting;
    pub(crate) mod causes;
    #[cfg(feature = "doubles")]
    pub(crate) mod census;
    pub(crate) mod clients;
    pub(crate) mod close_causes;
    pub(crate) mod events;
    pub(crate) mod groups;
    pub(crate) mod inspect;
    pub(crate) mod probing;
    pub(crate) mod pruning;
    pub(crate) mod queues;
    pub(crate) mod reports;
    pub(crate) mod tracing;
}
pub(crate) mod outputs {
    pub(crate) mod entries;
    pub(crate) mod meter;
    pub(crate) mod sink_readers;
    pub(crate) mod spools;
    pub(crate) mod tenants;
}

pub(crate) mod persist {
    pub(crate) mod commit;
    pub(crate) mod downtime;
    pub(crate) mod paging;
    pub(crate) mod pass_on;
    pub(crate) mod restore;
}
pub(crate) mod retained {
    pub(crate) mod held_will;
    pub(crate) mod own_publish;
    pub(crate) mod paging;
    pub(crate) mod query;
    pub(crate) mod repair;
    pub(crate) mod set;
}
pub(crate) mod route {
    pub(crate) mod answers;
    pub(crate) mod births;
    pub(crate) mod completion;
    pub(crate) mod deliver;
    pub(crate) mod fan_out;
    pub(crate) mod full_store;
    pub(crate) mod groups;
    pub(crate) mod inbound;
    pub(crate) mod matching;
    pub(crate) mod outbound;
    pub(crate) mod own_routes;
    pub(crate) mod redispatch;
    pub(crate) mod run;
}
pub(crate) mod sinks;
pub(crate) mod tenants {
    pub(crate) mod back_ends;
    pub(crate) mod clean_up;
    pub(crate) mod enter;
    pub(crate) mod holds;
    pub(crate) mod qualify;
    pub(crate) mod quotas;
    pub(crate) mod retained;
}
