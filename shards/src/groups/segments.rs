// SPDX-License-Identifier: Apache-2.0
//! The sessions without clients that hold one shard's part of a group's backlog.

use std::sync::Arc;

use corqtt_codec::namespace;
use corqtt_session::{Receipt, SessionKind, Unsent};
use serde::{Deserialize, Serialize};

use super::home;
use crate::slot::SessionSlot;

/// Stands in place of the owner of a segment whose group is or was declared. The digit is the format's version. No client can
/// have a user name with NUL, and every release stores and moves an owner unchanged.
pub(crate) const DECLARED_MARK: &str = "\0group-1-declared";

/// What a segment holds. Segments are served in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// Messages that members have left, or that another shard has transferred.
    Head,
    /// What one owner of an ordered group has got back, or has pulled from other shards.
    Front,
    /// Messages from the queue of a member or of an ended segment.
    Inherited,
    Main,
    /// New messages of an ordered group. A cluster has one.
    Home,
    /// New messages of an ordered group that have found no home.
    Pending,
    /// Messages that no connected member may read.
    Declined,
    /// Jobs that MQTT lets no member have again, and whose dead letters wait for room.
    Refused,
}

/// The largest number in the twelve digits of an id.
const NUMBER_MAX: u64 = (1 << 48) - 1;

impl Kind {
    const LETTERS: [(Self, char); 8] = [
        (Self::Head, SessionKind::HEAD_LETTER),
        (Self::Front, 'f'),
        (Self::Inherited, 'b'),
        (Self::Main, 'c'),
        (Self::Home, 'h'),
        (Self::Pending, 'p'),
        (Self::Declined, 'd'),
        (Self::Refused, 'r'),
    ];

    /// Whether members get its messages.
    pub(crate) const fn is_served(self) -> bool {
        !matches!(self, Self::Declined | Self::Refused)
    }

    /// The client id for a new segment of the group `filter`. The ids of one kind sort by their `stamp`, which is the time; those
    /// of front segments sort the other way round.
    pub(crate) fn segment_id(self, filter: &str, stamp: u64, random: u64) -> String {
        let number = match self {
            Self::Home => return Self::home_id(filter),
            Self::Front => NUMBER_MAX - stamp,
            _ => stamp,
        };
        self.id(filter, &format!("{number:012x}-{random:016x}"))
    }

    pub(crate) fn home_id(filter: &str) -> String {
        Self::Home.id(filter, &home::name_of(filter))
    }

    fn id(self, filter: &str, rest: &str) -> String {
        let (_, letter) = Self::LETTERS[self as usize];
        id_of_name(filter, &format!("{letter}-{rest}"))
    }

    /// `None` for the id of a client.
    pub(crate) fn of_id(client_id: &str) -> Option<Self> {
        let (kind, name) = SessionKind::split(client_id);
        (kind == SessionKind::Segment).then(|| Self::of_name(name))
    }

    pub(crate) fn of_name(name: &str) -> Self {
        let mut kinds = Self::LETTERS.into_iter();
        let kind = kinds.find_map(|(kind, letter)| name.starts_with(letter).then_some(kind));
        kind.unwrap_or(Self::Main)
    }
}

fn id_of_name(filter: &str, name: &str) -> String {
    let id = SessionKind::Segment.id(name);
    match namespace::of_subject(filter) {
        Some(own) => namespace::qualify_id(own, &id),
        None => id,
    }
}

/// The client id for a new segment that goes directly after the one with this `name`. Several of those sort by their Raft `index`.
pub(crate) fn sequel_id(filter: &str, name: &str, index: u64, random: u64) -> String {
    id_of_name(filter, &format!("{name}.{index:012x}{random:016x}"))
}

#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) session: SessionSlot,
    pub(crate) client_id: Arc<str>,
    pub(crate) kind: Kind,
    /// This process has created it, and not as the [sequel](sequel_id) of another. Only such a head segment is pinned, and takes messages.
    pub(crate) is_own: bool,
    /// It is out of the routes, so that its group takes no messages. The store keeps its subscription.
    pub(crate) is_parked: bool,
    /// The arrival of the oldest message, which may be paged out; `None` if that has not been read yet.
    pub(crate) oldest_secs: Option<u32>,
    /// When it last had a message (monotonic ms).
    pub(crate) used_ms: u64,
    /// Since when it is no longer kept while it is empty.
    pub(crate) kept_ms: Option<u64>,
    /// When its client id was last claimed in the cluster; `None` if no claim is open.
    pub(crate) claimed_ms: Option<u64>,
}

/// A message that has left a segment. A stored segment keeps its row until the message is safe in its new place.
#[derive(Debug)]
pub(crate) struct Lent {
    pub(crate) segment: SessionSlot,
    pub(crate) generation: u32,
    pub(crate) message: Unsent,
    /// Lets the publisher's PUBACK go once a member has done the job. Otherwise the commit does.
    pub(crate) publisher: Receipt,
}

impl Segment {
    /// Its id without the tenant and the prefix.
    pub(crate) fn name(&self) -> &str {
        SessionKind::split(&self.client_id).1
    }

    /// The stamp in the id of a front segment.
    fn front_stamp(&self) -> Option<u64> {
        let digits = self.client_id.rsplit('-').nth(1)?;
        let number = u64::from_str_radix(digits, 16).ok()?;
        NUMBER_MAX.checked_sub(number)
    }
}

/// One group's segments on this shard, in the order in which they are served.
#[derive(Debug, Default)]
pub(crate) struct Segments(Vec<Segment>);

impl Segments {
    /// Returns the segment's index.
    pub(crate) fn insert(&mut self, segment: Segment) -> usize {
        let session = segment.session;
        self.0.push(segment);
        self.sort();
        let mut all = self.0.iter();
        all.position(|each| each.session == session).unwrap_or(0)
    }

    fn sort(&mut self) {
        let key = |segment: &Segment| {
            // a member has left its messages ahead of all that waited
            let is_later = !(segment.kind == Kind::Head && segment.is_own);
            (segment.kind, is_later, segment.client_id.clone())
        };
        self.0.sort_by_key(key);
    }

    pub(crate) fn remove(&mut self, session: SessionSlot) {
        self.0.retain(|segment| segment.session != session);
    }

    /// Has the declined messages served again.
    pub(crate) fn retry_declined(&mut self) {
        for segment in &mut self.0 {
            if segment.kind == Kind::Declined {
                segment.kind = Kind::Inherited;
            }
        }
        self.sort();
    }

    /// How many are members of the group in the routes.
    pub(crate) fn count_subscribed(&self) -> usize {
        self.0.iter().filter(|segment| !segment.is_parked).count()
    }

    pub(crate) fn home(&self) -> Option<SessionSlot> {
        let home = self.0.iter().find(|segment| segment.kind == Kind::Home);
        home.map(|segment| segment.session)
    }

    /// The highest stamp of a front segment; 0 without one.
    pub(crate) fn stamp(&self) -> u64 {
        let fronts = self.0.iter().filter(|segment| segment.kind == Kind::Front);
        fronts.filter_map(Segment::front_stamp).max().unwrap_or(0)
    }

    pub(crate) fn has_parked(&self) -> bool {
        self.0.iter().any(|segment| segment.is_parked)
    }

    #[inline]
    pub(crate) fn all(&self) -> &[Segment] {
        &self.0
    }

    pub(crate) fn all_mut(&mut self) -> &mut [Segment] {
        &mut self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_in_the_tenant_of_its_filter_and_keeps_its_kind() {
        let own = namespace::of("acme", 7);
        let filter = namespace::qualify(&own, "$share/g/jobs/#");
        for (kind, _) in Kind::LETTERS {
            let id = kind.segment_id(&filter, 0, 1);
            assert_eq!(namespace::split_id(&id).0, Some(&*own));
            assert_eq!(Kind::of_id(&id), Some(kind));
        }
        assert_eq!(Kind::of_id("$bridge:cloud"), None);
    }

    #[test]
    fn a_later_owners_front_segment_goes_first() {
        let mut segments = Segments::default();
        for stamp in [1, 17, 2] {
            segments.insert(Segment {
                session: SessionSlot::new(stamp),
                client_id: Kind::Front.segment_id("$share/g/a", stamp as u64, 5).into(),
                kind: Kind::Front,
                is_own: false,
                is_parked: false,
                oldest_secs: None,
                used_ms: 0,
                kept_ms: None,
                claimed_ms: None,
            });
        }
        let stamps = segments.all().iter().filter_map(Segment::front_stamp);
        assert_eq!(
            (Vec::from_iter(stamps), segments.stamp()),
            (vec![17, 2, 1], 17)
        );
    }
}
