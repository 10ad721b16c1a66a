// SPDX-License-Identifier: Apache-2.0
//! Whose a session is. Stores and peers know a session by its id, so the id encodes the kind, and only this file decodes it.

use corqtt_codec::namespace;

use crate::Session;

/// Every release keeps clients from ids that begin like this.
const RESERVED: &str = "$bridge:";
/// Format 2 of a delay queue, whose messages wait for a Unix time.
const UNIX_DELAY: &str = "$bridge:$delay-2-";

/// What a session is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionKind {
    Client,
    /// The local end of a bridge to another broker.
    Bridge,
    Sink,
    /// A client in the program that embeds the broker.
    Local,
    /// A part of a shared group's backlog.
    Segment,
    /// Keeps events for a webhook or Kafka, or dead letters.
    Spool,
    /// Keeps delayed messages for a fixed time.
    Delay,
}

impl SessionKind {
    /// What the name of a segment begins with that goes before all others of its group.
    pub const HEAD_LETTER: char = 'a';

    #[must_use]
    pub fn is_head_segment(client_id: &str) -> bool {
        matches!(Self::split(client_id), (Self::Segment, name) if name.starts_with(Self::HEAD_LETTER))
    }

    /// The kind of the session with this id, which may be a tenant's.
    #[inline]
    #[must_use]
    pub fn of(client_id: &str) -> Self {
        match client_id.starts_with('$') {
            true => Self::split(client_id).0,
            false => Self::Client,
        }
    }

    /// The kind, and the name that [`Self::id`] was given.
    #[must_use]
    pub fn split(client_id: &str) -> (Self, &str) {
        let (_, written) = namespace::split_id(client_id);
        if let Some(name) = written.strip_prefix(UNIX_DELAY) {
            return (Self::Delay, name);
        }
        // a bridge's prefix begins the others', and no bridge has a name with `$`
        [
            Self::Sink,
            Self::Local,
            Self::Segment,
            Self::Spool,
            Self::Delay,
            Self::Bridge,
        ]
        .into_iter()
        .find_map(|kind| Some((kind, written.strip_prefix(kind.prefix())?)))
        .unwrap_or((Self::Client, written))
    }

    /// The id of the session of this kind and name.
    #[must_use]
    pub fn id(self, name: &str) -> String {
        [self.prefix(), name].concat()
    }

    /// As [`Self::id`], for a delay queue whose messages wait for a Unix time.
    #[must_use]
    pub fn unix_delay_id(name: &str) -> String {
        [UNIX_DELAY, name].concat()
    }

    /// The other kinds are the broker's own, and in no count of clients.
    #[must_use]
    pub const fn is_client(self) -> bool {
        matches!(self, Self::Client)
    }

    /// Whether the session only holds a queue, and never has a connection.
    #[must_use]
    pub const fn is_queue_only(self) -> bool {
        matches!(self, Self::Segment | Self::Spool | Self::Delay)
    }

    /// A digit is the version of the format of the name and the messages.
    const fn prefix(self) -> &'static str {
        match self {
            Self::Client => "",
            Self::Bridge => RESERVED,
            Self::Sink => "$bridge:$sink-",
            Self::Local => "$bridge:$local-",
            Self::Segment => "$bridge:$group-1-",
            Self::Spool => "$bridge:$spool-1-",
            Self::Delay => "$bridge:$delay-1-",
        }
    }
}

/// What a spool's id says: whose queue it has a part of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SpoolName<'a> {
    pub output: &'a str,
    /// Otherwise the spool is a log.
    pub is_list: bool,
    pub lane: &'a str,
}

impl<'a> SpoolName<'a> {
    /// `None` if the id is of another kind or format.
    #[must_use]
    pub fn of(client_id: &'a str) -> Option<Self> {
        let (SessionKind::Spool, name) = SessionKind::split(client_id) else {
            return None;
        };
        let mut parts = name.splitn(4, ' ').skip(1);
        let is_list = match parts.next()? {
            "log" => false,
            "list" => true,
            _ => return None,
        };
        Some(Self {
            is_list,
            output: parts.next()?,
            lane: parts.next()?,
        })
    }

    /// The id of a new spool: its stamp and a random number, the layout, the output and the lane, with spaces between them.
    /// The ids thus sort by age.
    #[must_use]
    pub fn id(self, stamp: u64, random: u32) -> String {
        let layout = if self.is_list { "list" } else { "log" };
        let (output, lane) = (self.output, self.lane);
        SessionKind::Spool.id(&format!(
            "{stamp:016x}{random:08x} {layout} {output} {lane}"
        ))
    }
}

impl Session {
    #[inline]
    #[must_use]
    pub const fn kind(&self) -> SessionKind {
        self.kind
    }

    #[inline]
    #[must_use]
    pub const fn is_delay_queue(&self) -> bool {
        matches!(self.kind, SessionKind::Delay)
    }
}

#[cfg(test)]
mod tests {
    use super::SessionKind::*;
    use super::*;

    #[test]
    fn an_id_gives_its_kind_and_name_back() {
        for kind in [Client, Bridge, Sink, Local, Segment, Spool, Delay] {
            let id = kind.id("a");
            assert_eq!(SessionKind::split(&id), (kind, "a"));
            assert_eq!(
                SessionKind::of(&namespace::qualify_id("acme/0000000000002a", &id)),
                kind
            );
            assert_eq!(id.starts_with(RESERVED), kind != Client);
        }
        let id = SessionKind::unix_delay_id("a");
        assert_eq!(SessionKind::split(&id), (Delay, "a"));
    }
}
