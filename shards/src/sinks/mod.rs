// SPDX-License-Identifier: Apache-2.0
//! The shard's part of sinks. docs/internals/sinks.md has the design.

pub(crate) mod capture;
mod omissions;
pub(crate) mod readers;
pub(crate) mod replays;
pub(crate) mod stamp;

use corqtt_session::SessionKind;
pub use corqtt_session::SinkCopy;

pub use self::capture::Capture;
pub(crate) use self::capture::Captures;
pub use self::omissions::{Omissions, Omitted};
pub use self::readers::{SinkPorts, SinkRequest};
pub use self::stamp::{Id, Stamped};

/// The topic of a sink's copies, if this is a sink's client id. It lies in a namespace that no tenant can have, and a back
/// end's filters reach only topics with a further `$` there.
pub(crate) fn queue_topic(client_id: &str) -> Option<String> {
    let (kind, name) = SessionKind::split(client_id);
    (kind == SessionKind::Sink).then(|| queue_topic_of(name))
}

pub(crate) fn queue_topic_of(sink: &str) -> String {
    format!("$#/$sinks/0/{sink}")
}

#[cfg(test)]
mod tests {
    use corqtt_codec::{TopicFilter, TopicName, namespace};

    use super::*;

    #[test]
    fn no_client_and_no_back_end_can_name_the_topic_of_a_sink() {
        let topic = queue_topic("$bridge:$sink-a").expect("a sink");
        assert!(TopicName::parse(&topic).is_err());
        let of_back_ends = ["#", "+/#", "+/+", "+/a", "$sinks/#", "$sinks/a", "+/$a"]
            .map(|below| namespace::qualify_across(&format!("$tenants/{below}")).expect("valid"));
        for filter in of_back_ends.iter().map(String::as_str).chain(["#", "+/#"]) {
            let filter = TopicFilter::trusted(filter);
            assert!(!filter.matches(TopicName::trusted(&topic)), "{filter:?}");
        }
    }
}
