// SPDX-License-Identifier: Apache-2.0
//! Reports where corqtt differs from mosquitto although the file says nothing. Each default that is not listed here is either
//! the same in both, or written into the settings by the module that translates its directive.

use super::conf::Conf;
use super::report::Report;

/// mosquitto's `max_inflight_messages`.
pub(super) const INFLIGHT_MESSAGES: i64 = 20;

/// The directives that replace a default, and what follows without them.
#[rustfmt::skip]
const ROWS: &[(&str, &str)] = &[
    ("max_packet_size message_size_limit", "a packet above 16 MiB disconnects its client; set maximum-packet-size to change that"),
    ("persistence", "sessions and messages outlast a restart, in storage-path or in data/ of the working directory; storage-way: memory keeps nothing"),
    ("max_queued_messages max_queued_bytes", "a queue holds more than 1,000 messages"),
    ("", "a full queue drops its oldest messages instead of new ones, and a bridge's refuses publishers; see queue-full"),
    ("max_inflight_messages", "a client may have 8,192 messages in flight instead of 20; set maximum-inflight for very slow ones"),
    ("max_connections global_max_connections", "connections are limited by the number of open files, less a reserve"),
    ("memory_limit", "memory-max follows from the memory of the machine or container"),
    ("check_retain_source", "a retained message stays when its publisher loses access"),
    ("", "a client id that belongs to another user is refused, and so is a subscription without any readable topic"),
    ("", "topic levels, subscriptions and retained messages have limits; see docs/limits.md"),
    ("", "$SYS lacks a few of mosquitto's topics; docs/internals/details/mosquitto.md lists them"),
];

pub(super) fn list(conf: &Conf, report: &mut Report) {
    let listeners = conf.listeners.iter().map(|(_, section)| section);
    let sections: Vec<_> = listeners
        .chain([&conf.general, &conf.default_listener])
        .collect();
    for (names, text) in ROWS {
        if !names
            .split(' ')
            .any(|name| sections.iter().any(|section| section.has(name)))
        {
            report.differing_default(text);
        }
    }
}
