// SPDX-License-Identifier: Apache-2.0
//! The control packets of all versions in one model (section 3 of the specifications).
//!
//! Every packet borrows the bytes it was decoded from. Fields that a version does not have are at their
//! defaults after decoding and are left out when encoding.

use std::num::NonZeroU16;

use crate::reader::Reader;
use crate::{PacketId, PublishProperties, QoS, ReasonCode, TopicName, UserProperties, Version};

/// Any control packet.
#[derive(Clone, Debug, PartialEq)]
pub enum Packet<'a> {
    /// Client to server: open a session.
    Connect(Connect<'a>),
    /// Server to client: the answer to CONNECT.
    ConnAck(ConnAck<'a>),
    /// Either way: an application message.
    Publish(Publish<'a>),
    /// Answer to a QoS 1 PUBLISH.
    PubAck(Ack<'a>),
    /// First answer to a QoS 2 PUBLISH.
    PubRec(Ack<'a>),
    /// Answer to PUBREC.
    PubRel(Ack<'a>),
    /// Answer to PUBREL.
    PubComp(Ack<'a>),
    /// Client to server: subscribe.
    Subscribe(Subscribe<'a>),
    /// Server to client: the answer to SUBSCRIBE, a reason code per filter.
    SubAck(SubAck<'a>),
    /// Client to server: unsubscribe.
    Unsubscribe(Unsubscribe<'a>),
    /// Server to client: the answer to UNSUBSCRIBE; the codes are there in 5.0 only.
    UnsubAck(SubAck<'a>),
    /// Client to server: a keep-alive.
    PingReq,
    /// Server to client: the answer to PINGREQ.
    PingResp,
    /// Client to server in all versions, server to client in 5.0.
    Disconnect(Disconnect<'a>),
    /// 5.0: extended authentication, either way.
    Auth(Auth<'a>),
}

/// CONNECT (section 3.1).
#[derive(Clone, Debug, PartialEq)]
pub struct Connect<'a> {
    /// From protocol name and level.
    pub version: Version,
    /// Bit 0x80 of the protocol level was set: the peer is a bridge. The broker gives its subscriptions Retain As Published,
    /// and the non-shared ones No Local.
    pub bridge: bool,
    /// Clean Start of 5.0, Clean Session before.
    pub clean_start: bool,
    /// Keep Alive; 0 turns it off.
    pub keep_alive_secs: u16,
    /// The Client Identifier, which may be empty.
    pub client_id: &'a str,
    /// The will message.
    pub will: Option<Will<'a>>,
    pub username: Option<&'a str>,
    /// Password: any bytes.
    pub password: Option<&'a [u8]>,
    /// Session Expiry Interval; `None` if absent, which in 5.0 means 0. With `u32::MAX` the session never expires.
    pub session_expiry_secs: Option<u32>,
    /// The most unacknowledged QoS 1 and 2 messages that the client accepts; default 65,535.
    pub receive_maximum: NonZeroU16,
    /// The largest packet that the client accepts (bytes); `None`: no limit beyond the protocol's.
    pub maximum_packet_size: Option<u32>,
    /// The highest topic alias that the client accepts; 0: no aliases.
    pub topic_alias_maximum: u16,
    /// Whether the client asks for Response Information in CONNACK; default false.
    pub request_response_information: bool,
    /// Whether the client accepts reason strings and user properties on all packets; default true.
    pub request_problem_information: bool,
    /// Name of the extended authentication method.
    pub authentication_method: Option<&'a str>,
    /// Allowed only together with an authentication method.
    pub authentication_data: Option<&'a [u8]>,
    /// User properties of CONNECT itself.
    pub user_properties: UserProperties<'a>,
}

/// The will of a CONNECT (sections 3.1.2.5 and 3.1.3.2 of 5.0).
#[derive(Clone, Debug, PartialEq)]
pub struct Will<'a> {
    /// The QoS that the will is published with.
    pub qos: QoS,
    /// Whether the will is published as a retained message.
    pub retain: bool,
    /// The Will Topic. Decoding has checked that it is not empty and has no wildcards.
    pub topic: TopicName<'a>,
    pub payload: &'a [u8],
    /// Seconds between the end of the connection and publication, unless the session ends sooner; default 0.
    pub delay_secs: u32,
    /// The properties that are published with the will.
    pub properties: PublishProperties<'a>,
}

/// CONNACK (section 3.2).
#[derive(Clone, Debug, PartialEq)]
pub struct ConnAck<'a> {
    /// Whether the server has resumed an existing session. Must be false unless `reason` is Success.
    pub session_present: bool,
    /// For 3.1 and 3.1.1, encoding turns the reason into one of the return codes 0 to 5.
    pub reason: ReasonCode,
    /// The properties; ignored before 5.0.
    pub properties: ConnAckProperties<'a>,
}

/// Properties of CONNACK; `None` leaves a property out.
#[derive(Clone, Debug, Default, PartialEq)]
#[allow(missing_docs, reason = "the names are those of section 3.2.2.3")]
pub struct ConnAckProperties<'a> {
    pub session_expiry_secs: Option<u32>,
    pub receive_maximum: Option<NonZeroU16>,
    /// The property is sent only if the value is below `ExactlyOnce`.
    pub maximum_qos: Option<QoS>,
    pub retain_available: Option<bool>,
    pub maximum_packet_size: Option<u32>,
    pub assigned_client_id: Option<&'a str>,
    pub topic_alias_maximum: Option<u16>,
    pub reason_string: Option<&'a str>,
    pub user_properties: UserProperties<'a>,
    pub wildcard_subscription_available: Option<bool>,
    pub subscription_ids_available: Option<bool>,
    pub shared_subscription_available: Option<bool>,
    pub server_keep_alive_secs: Option<u16>,
    pub response_information: Option<&'a str>,
    pub server_reference: Option<&'a str>,
    pub authentication_method: Option<&'a str>,
    pub authentication_data: Option<&'a [u8]>,
}

/// PUBLISH (section 3.3).
#[derive(Clone, Debug, PartialEq)]
pub struct Publish<'a> {
    /// The DUP flag: the packet may have been sent before.
    pub dup: bool,
    /// The QoS of this packet, between its sender and its receiver.
    pub qos: QoS,
    /// From a client: retain the message. To a client: a retained message sent at SUBSCRIBE, or the publisher's flag if the
    /// subscription has Retain As Published.
    pub retain: bool,
    /// `None`: the topic name is empty, and is resolved through the topic alias (5.0).
    pub topic: Option<TopicName<'a>>,
    /// Present exactly when the QoS is above 0.
    pub packet_id: Option<PacketId>,
    /// The properties; empty before 5.0.
    pub properties: PublishProperties<'a>,
    pub payload: &'a [u8],
}

/// PUBACK, PUBREC, PUBREL or PUBCOMP (sections 3.4 to 3.7).
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Ack<'a> {
    /// The packet id of the PUBLISH that is acknowledged.
    pub packet_id: PacketId,
    /// Always Success in MQTT 3.
    pub reason: ReasonCode,
    /// A diagnostic text for people.
    pub reason_string: Option<&'a str>,
    /// The User Properties, in wire order.
    pub user_properties: UserProperties<'a>,
}

impl Ack<'_> {
    /// An acknowledgement without properties.
    #[inline]
    #[must_use]
    pub const fn new(packet_id: PacketId, reason: ReasonCode) -> Self {
        Self {
            packet_id,
            reason,
            reason_string: None,
            user_properties: UserProperties::EMPTY,
        }
    }
}

/// SUBSCRIBE (section 3.8).
#[derive(Clone, Debug, PartialEq)]
pub struct Subscribe<'a> {
    /// SUBACK repeats this packet id.
    pub packet_id: PacketId,
    /// The Subscription Identifier for all filters of the packet, 1 to 268,435,455.
    pub subscription_id: Option<u32>,
    /// The User Properties, in wire order.
    pub user_properties: UserProperties<'a>,
    /// At least one filter.
    pub filters: SubscribeFilters<'a>,
}

/// Options of one filter in SUBSCRIBE (section 3.8.3.1 of 5.0).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SubscribeOptions {
    /// Highest QoS that the subscriber wants.
    pub qos: QoS,
    /// No Local: the client does not get its own messages.
    pub no_local: bool,
    /// Keep the RETAIN flag as it was published.
    pub retain_as_published: bool,
    /// When retained messages are sent.
    pub retain_handling: RetainHandling,
}

/// When retained messages are sent at SUBSCRIBE.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum RetainHandling {
    /// At each SUBSCRIBE (always so before 5.0).
    #[default]
    Send = 0,
    /// Only if the subscription did not exist.
    SendIfNew = 1,
    /// Never at SUBSCRIBE.
    DontSend = 2,
}

/// The progress of a partial check of a packet's filters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// The bytes that were checked, and so the offset of the next filter.
    pub bytes: usize,
    /// The number of filters that were checked.
    pub filters: usize,
}

/// The filters of a SUBSCRIBE with their options, in wire order, borrowed. Iterates over `(&str, SubscribeOptions)`.
/// [`crate::decode()`] checks the filters; after [`crate::decode_unchecked`] the caller must, with
/// [`SubscribeFilters::check`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SubscribeFilters<'a> {
    pub(crate) raw: &'a [u8],
    pub(crate) version: Version,
}

impl<'a> SubscribeFilters<'a> {
    /// Wraps bytes without a check; iteration is reliable only after [`SubscribeFilters::parse`] or `check` has accepted
    /// them. The bytes may start at any filter.
    #[must_use]
    pub const fn trusted(raw: &'a [u8], version: Version) -> Self {
        Self { raw, version }
    }

    /// As on the wire: for each filter two bytes of length, the text, and a byte of options.
    #[must_use]
    pub const fn raw(&self) -> &'a [u8] {
        self.raw
    }

    /// Filters with their options.
    #[must_use]
    pub const fn iter(&self) -> SubscribeFiltersIter<'a> {
        SubscribeFiltersIter(Reader::new(self.raw))
    }

    /// The number of filters, which is also the number of codes in SUBACK `[MQTT-3.8.4-5] [MQTT5-3.8.4-6]`.
    #[must_use]
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Whether there is no filter. A decoded packet always has one.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.raw.is_empty()
    }
}

impl<'a> IntoIterator for SubscribeFilters<'a> {
    type Item = (&'a str, SubscribeOptions);
    type IntoIter = SubscribeFiltersIter<'a>;

    fn into_iter(self) -> SubscribeFiltersIter<'a> {
        self.iter()
    }
}

impl<'a> IntoIterator for &SubscribeFilters<'a> {
    type Item = (&'a str, SubscribeOptions);
    type IntoIter = SubscribeFiltersIter<'a>;

    fn into_iter(self) -> SubscribeFiltersIter<'a> {
        self.iter()
    }
}

/// Iterates over [`SubscribeFilters`].
#[derive(Clone)]
pub struct SubscribeFiltersIter<'a>(Reader<'a>);

impl<'a> Iterator for SubscribeFiltersIter<'a> {
    type Item = (&'a str, SubscribeOptions);

    fn next(&mut self) -> Option<(&'a str, SubscribeOptions)> {
        let filter = self.0.string().ok()?;
        let options = self.0.u8().ok()?;
        Some((filter, SubscribeOptions::from_bits(options)?))
    }
}

impl SubscribeOptions {
    /// From the options byte; before 5.0 only the QoS is there. `None` if QoS or Retain Handling is 3.
    const fn from_bits(bits: u8) -> Option<Self> {
        let Some(qos) = QoS::from_bits(bits & 0b11) else {
            return None;
        };
        let retain_handling = match bits >> 4 & 0b11 {
            0 => RetainHandling::Send,
            1 => RetainHandling::SendIfNew,
            2 => RetainHandling::DontSend,
            _ => return None,
        };
        Some(Self {
            qos,
            no_local: bits & 0b100 != 0,
            retain_as_published: bits & 0b1000 != 0,
            retain_handling,
        })
    }
}

/// SUBACK and UNSUBACK (sections 3.9 and 3.11).
#[derive(Clone, Debug, PartialEq)]
pub struct SubAck<'a> {
    /// The packet id of the SUBSCRIBE or UNSUBSCRIBE.
    pub packet_id: PacketId,
    /// A diagnostic text for people.
    pub reason_string: Option<&'a str>,
    /// The User Properties, in wire order.
    pub user_properties: UserProperties<'a>,
    /// A reason code byte per filter; before 5.0 SUBACK errors are sent as 0x80 and UNSUBACK has none.
    pub codes: &'a [u8],
}

/// UNSUBSCRIBE (section 3.10).
#[derive(Clone, Debug, PartialEq)]
pub struct Unsubscribe<'a> {
    /// UNSUBACK repeats this packet id.
    pub packet_id: PacketId,
    /// The User Properties, in wire order.
    pub user_properties: UserProperties<'a>,
    /// At least one filter.
    pub filters: UnsubscribeFilters<'a>,
}

/// The filters of an UNSUBSCRIBE, in wire order, borrowed. Iterates over `&str` (UTF-8, no NUL).
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct UnsubscribeFilters<'a> {
    pub(crate) raw: &'a [u8],
}

impl<'a> UnsubscribeFilters<'a> {
    /// Wraps bytes without a check; iteration is reliable only after [`UnsubscribeFilters::parse`] or `check` has accepted
    /// them. The bytes may start at any filter.
    #[must_use]
    pub const fn trusted(raw: &'a [u8]) -> Self {
        Self { raw }
    }

    /// As on the wire: for each filter two bytes of length and the text.
    #[must_use]
    pub const fn raw(&self) -> &'a [u8] {
        self.raw
    }

    #[must_use]
    pub const fn iter(&self) -> UnsubscribeFiltersIter<'a> {
        UnsubscribeFiltersIter(Reader::new(self.raw))
    }

    /// The number of filters, which is also the number of codes in the UNSUBACK of 5.0 `[MQTT5-3.11.3-1]`.
    #[must_use]
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Whether there is no filter. A decoded packet always has one.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.raw.is_empty()
    }
}

impl<'a> IntoIterator for UnsubscribeFilters<'a> {
    type Item = &'a str;
    type IntoIter = UnsubscribeFiltersIter<'a>;

    fn into_iter(self) -> UnsubscribeFiltersIter<'a> {
        self.iter()
    }
}

impl<'a> IntoIterator for &UnsubscribeFilters<'a> {
    type Item = &'a str;
    type IntoIter = UnsubscribeFiltersIter<'a>;

    fn into_iter(self) -> UnsubscribeFiltersIter<'a> {
        self.iter()
    }
}

/// Iterates over [`UnsubscribeFilters`].
#[derive(Clone)]
pub struct UnsubscribeFiltersIter<'a>(Reader<'a>);

impl<'a> Iterator for UnsubscribeFiltersIter<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        self.0.string().ok()
    }
}

/// DISCONNECT (section 3.14).
#[derive(Clone, Debug, PartialEq)]
pub struct Disconnect<'a> {
    /// Always Normal disconnection in MQTT 3.
    pub reason: ReasonCode,
    /// Only a client may send this property.
    pub session_expiry_secs: Option<u32>,
    /// A diagnostic text for people.
    pub reason_string: Option<&'a str>,
    /// The User Properties, in wire order.
    pub user_properties: UserProperties<'a>,
    /// Only the server sends this property.
    pub server_reference: Option<&'a str>,
}

impl Disconnect<'_> {
    /// A DISCONNECT without properties.
    #[must_use]
    pub const fn new(reason: ReasonCode) -> Self {
        Self {
            reason,
            session_expiry_secs: None,
            reason_string: None,
            user_properties: UserProperties::EMPTY,
            server_reference: None,
        }
    }
}

/// AUTH (section 3.15 of 5.0).
#[derive(Clone, Debug, PartialEq)]
pub struct Auth<'a> {
    /// 0x00 Success, 0x18 Continue authentication or 0x19 Re-authenticate.
    pub reason: ReasonCode,
    /// Authentication Method; required unless the packet's body is empty.
    pub method: Option<&'a str>,
    pub data: Option<&'a [u8]>,
    /// A diagnostic text for people.
    pub reason_string: Option<&'a str>,
    /// The User Properties, in wire order.
    pub user_properties: UserProperties<'a>,
}
