// SPDX-License-Identifier: Apache-2.0
//! The stamp on a sink's copy of a message. It is in the copy's properties, so stores, outboxes and backups carry it as it is.
//!
//! | Property | In format 1 |
//! |---|---|
//! | Correlation Data | The byte 1; then origin, number and time, as big-endian `u64` |
//! | Content Type | The tenant's name, if there is one |
//! | First User Property | The topic as its name, and the publisher as its value |
//! | Further User Properties | The publisher's |

use corqtt_codec::{PropertiesBuf, PublishProperties, UserProperties};

const FORMAT: u8 = 1;
/// Behind the first property's identifier and length, and the format.
const ORIGIN_AT: usize = 4;

/// Names a message for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    /// Random for each sink, shard and start.
    pub origin: u64,
    /// Counts the origin's messages.
    pub number: u64,
}

/// What was known of a message when it was accepted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Stamped<'a> {
    pub id: Id,
    /// Nanoseconds since 1970.
    pub at_ns: u64,
    /// As the publisher wrote it.
    pub topic: &'a str,
    /// The client id; empty for a message of the broker or of an operator.
    pub publisher: &'a str,
    pub tenant: Option<&'a str>,
    /// After [`Self::read`], the first one is the stamp's own.
    pub user_properties: UserProperties<'a>,
}

impl<'a> Stamped<'a> {
    /// `None`: a text is no MQTT string.
    #[must_use]
    pub fn write(&self) -> Option<PropertiesBuf> {
        let mut numbers = [FORMAT; 25];
        let (slots, _) = numbers[1..].as_chunks_mut();
        slots.copy_from_slice(&[self.id.origin, self.id.number, self.at_ns].map(u64::to_be_bytes));
        let mut properties = PropertiesBuf::new();
        properties.correlation_data(&numbers).ok()?;
        if let Some(tenant) = self.tenant {
            properties.content_type(tenant).ok()?;
        }
        properties.user_property(self.topic, self.publisher).ok()?;
        for (name, value) in self.user_properties {
            properties.user_property(name, value).ok()?;
        }
        Some(properties)
    }

    /// `None`: these properties have no stamp of a known format.
    #[must_use]
    pub fn read(properties: &'a [u8]) -> Option<Self> {
        let properties = PublishProperties::from_forwarded(properties);
        let numbers = properties.correlation_data()?.strip_prefix(&[FORMAT])?;
        let (&[origin, number, at_ns], []) = numbers.as_chunks() else {
            return None;
        };
        let [origin, number, at_ns] = [origin, number, at_ns].map(u64::from_be_bytes);
        let (topic, publisher) = properties.user_properties().iter().next()?;
        Some(Self {
            id: Id { origin, number },
            at_ns,
            topic,
            publisher,
            tenant: properties.content_type(),
            user_properties: properties.user_properties(),
        })
    }

    /// The properties of a dead letter that is sent again. Its own id counts as written, and this one is derived from it.
    #[must_use]
    pub fn for_resending(properties: &[u8]) -> Vec<u8> {
        let mut derived = properties.to_vec();
        let origin = derived.iter_mut().skip(ORIGIN_AT).take(size_of::<u64>());
        origin.for_each(|byte| *byte = !*byte);
        derived
    }

    /// The first value of one of the publisher's user properties.
    #[must_use]
    pub fn user_property(&self, name: &str) -> Option<&'a str> {
        let mut own = self.user_properties.iter().skip(1);
        own.find_map(|(own, value)| (own == name).then_some(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &[u8] = b"\x09\0\x19\x01\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\x09\
        \x03\0\x04acme\x26\0\x03a/b\0\x01p\x26\0\x03a/b\0\x06forged";

    #[test]
    fn format_1_stays_as_it_is() {
        let mut own = PropertiesBuf::new();
        own.user_property("a/b", "forged").expect("valid");
        let stamped = Stamped {
            id: Id {
                origin: 7,
                number: 8,
            },
            at_ns: 9,
            topic: "a/b",
            publisher: "p",
            tenant: Some("acme"),
            user_properties: own.user_properties(),
        };
        assert_eq!(stamped.write().expect("valid").as_bytes(), FORMAT_1);
        let read = Stamped::read(FORMAT_1).expect("a stamp");
        assert_eq!(read.user_property("a/b"), Some("forged"));
        let resent = Stamped::for_resending(FORMAT_1);
        let Id { origin, number } = Stamped::read(&resent).expect("a stamp").id;
        assert_eq!((origin, number), (!7, 8));
        let user_properties = stamped.user_properties;
        assert_eq!(
            Stamped {
                user_properties,
                ..read
            },
            stamped
        );
    }
}
