// SPDX-License-Identifier: Apache-2.0
//! What only the shard with an ordered group's home knows: which job is lent to whom, and so who holds each bucket.
//!
//! * The open loans of a bucket are all with one member. Time ends none of them.
//! * Once one of them is back, the bucket gets no further loan until all have ended.
//! * A bucket gets a further loan only while it has fewer than its member has room for, so it leaves room to the others.
//! * While jobs may be in unknown places, nothing is lent. An *inquiry* finds them: in its first round every shard waits until
//!   what it has sent has arrived, and in the second one each says what it has.

use std::collections::{BTreeMap, VecDeque};

use corqtt_codec::QoS;
use corqtt_topics::{ShardId, Strategy, StreamSet};
use foldhash::HashMap;

use super::buckets::{ANY_BUCKET, BucketSet, Candidate, Owners, has_keys};
use super::declined::DeclinedKeys;
use super::job::JobRecord;
use super::look_ahead::LookAhead;
use super::segments::Lent;
use super::signal::{Batch, Loan, Mark, Offer, Place, Poll, Pull, Rank, Standing, Status};
use crate::slot::SessionSlot;

const ROUNDS: u8 = 2;
/// A member is lent no job ahead while its loans have this many bytes.
const AHEAD_BYTES_MAX: usize = 1 << 20;
/// A batch ends with the loan that takes it to this size.
const BATCH_BYTES: usize = 128 << 10;
/// So many jobs that have failed alone take none of their member's room. They wait for its other jobs, which must get there.
const SUSPECTS_MAX: u32 = 32;

#[derive(Debug, Default)]
pub(crate) struct Owner {
    poll: Poll,
    /// Decides the buckets, and so lasts as long as the ownership.
    strategy: Strategy,
    inquiry: Option<Inquiry>,
    last_round: u64,
    channels: Vec<Channel>,
    loans: HashMap<u64, OpenLoan>,
    last_loan: u64,
    holds: HashMap<u16, Hold>,
    /// The jobs that are back, of buckets with open loans and of those without.
    back: BTreeMap<u16, Vec<Returned>>,
    cleared: Vec<Returned>,
    pub(crate) look_ahead: LookAhead,
    pub(crate) declined: DeclinedKeys,
    /// The members on reachable shards, in the order of the candidates of `owners`.
    seats: Vec<Seat>,
    /// How many of those can be lent a job.
    free_seats: usize,
    owners: Owners,
    /// The highest stamp of a front segment on another shard.
    stamp: u64,
    /// The front segment of this ownership.
    pub(crate) front: Option<SessionSlot>,
    /// When the last poll was sent (monotonic ms); `None` if one is due.
    pub(crate) polled_ms: Option<u64>,
}

#[derive(Debug, Default)]
struct Inquiry {
    streams: StreamSet,
    rounds_done: u8,
    /// By stream: the shards that have yet to answer this round, as bits.
    silent: BTreeMap<ShardId, u64>,
}

#[derive(Debug, Default)]
struct Channel {
    id: u64,
    place: Place,
    standing: Standing,
    /// The numbers of the next status and of the next batch.
    next_status: u64,
    next_batch: u64,
    /// By member.
    loads: BTreeMap<u64, Load>,
    is_pulling: bool,
    /// The batches that have yet to leave, and the bytes of the last one.
    unsent: VecDeque<(Option<Mark>, Batch)>,
    last_bytes: usize,
}

/// A member's open loans.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    open: u32,
    buckets: u32,
    bytes: usize,
    /// Those of jobs that have failed alone.
    suspects: u32,
}

#[derive(Debug)]
struct OpenLoan {
    channel: u64,
    member: u64,
    bucket: u16,
    bytes: usize,
    record: JobRecord,
    /// `None`: the job has moved to the borrower.
    kept: Option<Lent>,
}

#[derive(Debug, Default)]
struct Hold {
    /// The channel and the member.
    holder: (u64, u64),
    open: u32,
    last: u64,
    /// The loan whose job has moved, and may still come back.
    moving: Option<u64>,
    is_broken: bool,
    /// The last loan is of a job that has failed alone. No other follows it.
    is_closed: bool,
}

/// A job that has to go before all others of its bucket.
#[derive(Debug)]
pub(crate) struct Returned {
    number: u64,
    pub(crate) bucket: u16,
    pub(crate) record: JobRecord,
    pub(crate) lent: Lent,
}

/// A member that can be lent jobs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seat {
    /// An index into the channels, which holds until the next status.
    at: usize,
    pub(crate) channel: u64,
    pub(crate) place: Place,
    offer: Offer,
}

impl Seat {
    const fn holder(&self) -> (u64, u64) {
        (self.channel, self.offer.candidate.id)
    }

    /// Whether a job must exist in only one place.
    pub(crate) fn moves(&self, qos: QoS) -> bool {
        qos == QoS::ExactlyOnce && self.offer.is_exactly_once
    }
}

/// Inquiries and channels.
impl Owner {
    pub(crate) fn new(id: u64, term: u64, strategy: Strategy) -> Self {
        let mut owner = Self {
            poll: Poll {
                owner: id,
                term,
                round: None,
            },
            strategy,
            ..Self::default()
        };
        owner.inquire();
        owner
    }

    pub(crate) const fn strategy(&self) -> Strategy {
        self.strategy
    }

    /// The jobs that this owner has kept, in no order.
    pub(crate) fn into_kept(self) -> impl Iterator<Item = Lent> {
        let returned = self.back.into_values().flatten().chain(self.cleared);
        let open = self.loans.into_values().filter_map(|loan| loan.kept);
        open.chain(returned.map(|returned| returned.lent))
    }

    fn inquire(&mut self) {
        self.inquiry = Some(Inquiry::default());
        self.begin_round();
    }

    fn begin_round(&mut self) {
        self.last_round += 1;
        self.polled_ms = None;
        if let Some(inquiry) = &mut self.inquiry {
            inquiry.silent = inquiry.streams.iter().map(|at| (at, u64::MAX)).collect();
        }
    }

    pub(crate) const fn is_inquiring(&self) -> bool {
        self.inquiry.is_some()
    }

    /// Goes on with an inquiry that has to hear these streams. It begins anew if they have changed, since the jobs of a node
    /// that has gone are with another one.
    pub(crate) fn continue_inquiry(&mut self, streams: StreamSet) {
        let Some(inquiry) = &mut self.inquiry else {
            return;
        };
        if inquiry.streams != streams {
            (inquiry.streams, inquiry.rounds_done) = (streams, 0);
        } else if inquiry.silent.values().any(|shards| *shards != 0) {
            return;
        } else if inquiry.rounds_done + 1 == ROUNDS {
            self.inquiry = None;
            return;
        } else {
            inquiry.rounds_done += 1;
        }
        self.begin_round();
    }

    /// The next poll, and the streams that it is for beside those in the routes. A borrower also learns from the next batch
    /// whether it has missed one.
    pub(crate) fn poll(&mut self) -> (Poll, StreamSet) {
        let mut streams = StreamSet::EMPTY;
        for channel in &mut self.channels {
            streams.insert(channel.place.stream);
            if channel.unsent.is_empty() && (channel.is_pulling || !channel.loads.is_empty()) {
                channel.open_batch();
            }
        }
        let round = self.inquiry.as_ref().map(|inquiry| {
            streams |= inquiry.streams;
            self.last_round
        });
        (Poll { round, ..self.poll }, streams)
    }

    /// `is_peer`: the stream leads to all shards of a node. Returns the jobs that leave their segments; `None` if the channel is
    /// unknown, so that its borrower has to close it.
    pub(crate) fn handle_status(
        &mut self,
        from: Place,
        is_peer: bool,
        status: Status,
    ) -> Option<Vec<Lent>> {
        if status.owner != self.poll.owner {
            return Some(Vec::new());
        }
        let is_over = |known: &Channel| {
            known.place.stream == from.stream
                && known.id != status.channel
                && (known.place == from || known.place.shard >= status.shards)
        };
        self.close_channels(is_over);
        let known = self
            .channels
            .iter()
            .position(|each| each.id == status.channel);
        if status.number != known.map_or(0, |at| self.channels[at].next_status) {
            if known.is_some() {
                self.close_channels(|known| known.id == status.channel);
                self.inquire();
            }
            self.polled_ms = None;
            return None;
        }
        let at = known.unwrap_or_else(|| {
            self.channels.push(Channel {
                id: status.channel,
                place: from,
                ..Channel::default()
            });
            self.channels.len() - 1
        });
        for number in status.bound {
            let loan = self.loans.get(&number);
            if let Some(hold) = loan.and_then(|loan| self.holds.get_mut(&loan.bucket)) {
                hold.moving.take_if(|moving| *moving == number);
            }
        }
        let done = status.done.into_iter();
        let done = Vec::from_iter(done.filter_map(|number| self.end_loan(at, number, None)));
        for (number, record) in status.returned {
            self.end_loan(at, number, Some(record));
        }
        if let Some(inquiry) = &mut self.inquiry
            && status.round == Some(self.last_round)
            && let Some(silent) = inquiry.silent.get_mut(&from.stream)
        {
            let all = u64::MAX >> (64 - status.shards.clamp(1, 64));
            *silent &= if is_peer {
                all & !ShardId(from.shard).bit()
            } else {
                0
            };
        }
        self.stamp = self.stamp.max(status.standing.stamp);
        let channel = &mut self.channels[at];
        let (before, after) = (&channel.standing.earliest, &status.standing.earliest);
        // a segment that has not been pulled may have moved to another node
        let has_vanished = before.is_some() && (after.is_none() || after > before);
        channel.next_status += 1;
        channel.is_pulling &= status.pulled.is_none();
        channel.standing = status.standing;
        if status.is_last {
            self.close_channels(|known| known.id == status.channel);
        }
        if status.pulled.map_or(has_vanished, |was_there| !was_there) {
            self.inquire();
        }
        Some(done)
    }

    /// Closes the channels on the streams that have no connected member any more, and cannot say so.
    pub(crate) fn close_lost(&mut self, is_lost: impl Fn(ShardId) -> bool) {
        self.close_channels(|channel| is_lost(channel.place.stream));
    }

    fn close_channels(&mut self, is_over: impl Fn(&Channel) -> bool) {
        while let Some(at) = self.channels.iter().position(&is_over) {
            let channel = &self.channels[at];
            let mut has_strays = channel.standing.earliest.is_some() || channel.is_pulling;
            let open = self
                .loans
                .iter()
                .filter(|(_, loan)| loan.channel == channel.id);
            let open = open.map(|(number, loan)| (*number, loan.record, loan.kept.is_none()));
            let mut open = Vec::from_iter(open);
            open.sort_unstable_by_key(|(number, ..)| *number);
            for (number, record, has_moved) in open {
                has_strays |= has_moved;
                self.end_loan(at, number, Some(record));
            }
            self.channels.remove(at);
            if has_strays {
                self.inquire();
            }
        }
    }

    /// The connected members behind a stream, by their statuses.
    pub(crate) fn online_behind(&self, stream: ShardId) -> u32 {
        let behind = self
            .channels
            .iter()
            .filter(|each| each.place.stream == stream);
        behind.map(|channel| channel.standing.online).sum()
    }

    /// The next batch that may leave.
    pub(crate) fn pop_batch(
        &mut self,
        has_arrived: impl Fn(&Mark) -> bool,
    ) -> Option<(Place, Batch)> {
        self.channels.iter_mut().find_map(|channel| {
            // later loans would move the mark of a waiting batch on and on
            channel.last_bytes = BATCH_BYTES;
            let may_leave =
                |(mark, _): &mut (Option<Mark>, Batch)| mark.as_ref().is_none_or(&has_arrived);
            let (_, batch) = channel.unsent.pop_front_if(may_leave)?;
            Some((channel.place, batch))
        })
    }

    /// The streams whose batches wait for their marks.
    pub(crate) fn awaited_streams(&self) -> StreamSet {
        let waiting = self.channels.iter().filter(|each| !each.unsent.is_empty());
        waiting.map(|channel| channel.place.stream).collect()
    }
}

/// Jobs that wait on other shards.
impl Owner {
    pub(crate) const fn stamp(&self) -> u64 {
        self.stamp
    }

    pub(crate) fn earliest_elsewhere(&self) -> Option<&Rank> {
        let earliest = self.channels.iter();
        earliest
            .filter_map(|each| each.standing.earliest.as_ref())
            .min()
    }

    /// Asks for the first jobs of [`Self::earliest_elsewhere`], unless others are on their way. They are to join the segment with the
    /// name `into`.
    pub(crate) fn pull(&mut self, into: &str) {
        let rank = self.earliest_elsewhere().cloned();
        if rank.is_some()
            && self.channels.iter().all(|channel| !channel.is_pulling)
            && let Some(channel) =
                (self.channels.iter_mut()).find(|it| it.standing.earliest == rank)
        {
            channel.is_pulling = true;
            channel.open_batch().1.pull = rank.map(|(_, from)| Pull {
                from,
                into: into.to_owned(),
            });
        }
    }
}

/// Loans.
impl Owner {
    pub(crate) fn has_loans(&self) -> bool {
        !self.loans.is_empty() || !self.cleared.is_empty()
    }

    /// Reads the members from the statuses. Must precede the calls below.
    pub(crate) fn arrange_seats(&mut self, reachable: StreamSet) {
        self.seats.clear();
        for (at, channel) in self.channels.iter().enumerate() {
            if reachable.contains(channel.place.stream) {
                self.seats
                    .extend(channel.standing.offers.iter().map(|offer| Seat {
                        at,
                        channel: channel.id,
                        place: channel.place,
                        offer: *offer,
                    }));
            }
        }
        let candidates = self.seats.iter().map(|seat| seat.offer.candidate);
        self.owners.set_candidates(candidates.collect());
        self.free_seats = self.seats.iter().filter(|seat| self.has_room(seat)).count();
    }

    pub(crate) const fn has_free_seat(&self) -> bool {
        self.free_seats > 0
    }

    fn load_of(&self, seat: &Seat) -> Load {
        let load = self.channels[seat.at].loads.get(&seat.offer.candidate.id);
        load.copied().unwrap_or_default()
    }

    /// How many more loans the member can take.
    fn room_of(&self, seat: &Seat) -> u32 {
        let (Offer { now, ahead, .. }, load) = (seat.offer, self.load_of(seat));
        let ahead = if load.bytes < AHEAD_BYTES_MAX {
            ahead
        } else {
            0
        };
        let open = load.open - load.suspects.min(SUSPECTS_MAX);
        now.saturating_add(ahead).saturating_sub(open)
    }

    /// Whether the member can take the first loan of a bucket. A window may have shrunk below what a few buckets hold.
    fn has_room(&self, seat: &Seat) -> bool {
        self.room_of(seat) > 0
            || has_keys(self.strategy) && self.load_of(seat).buckets < seat.offer.now
    }

    /// The member for a bucket's job that so many have declined; `None` if that is all of them.
    pub(crate) fn seat_for(&mut self, bucket: u16, declines: u8) -> Option<Seat> {
        let strategy = self.strategy;
        if declines == 0 {
            let seat = self.seats[self.owners.owner(strategy, bucket)?];
            if self.load_of(&seat).suspects == 0 {
                return Some(seat);
            }
            return Some(self.substitute(seat, strategy, bucket).unwrap_or(seat));
        }
        let mut seats = self.seats.clone();
        seats.sort_by_key(|seat| seat.offer.candidate.rank(strategy, bucket));
        seats.into_iter().rev().nth(declines.into())
    }

    /// The member that takes a bucket while the one in `seat` is likely to crash or hang on another bucket's job.
    #[cold]
    fn substitute(&self, seat: Seat, strategy: Strategy, bucket: u16) -> Option<Seat> {
        if self.holds.get(&bucket).map(|hold| hold.holder) == Some(seat.holder()) {
            return None;
        }
        let seats = self.seats.iter().copied();
        let others = seats.filter(|seat| self.load_of(seat).suspects == 0);
        others.max_by_key(|seat| seat.offer.candidate.rank(strategy, bucket))
    }

    /// Whether the bucket's next job can go to this member now. A job that has moved is the last of its bucket to do so
    /// until its member has it, since nothing would tell the order of two that a crash leaves in different places.
    pub(crate) fn may_lend(&self, seat: &Seat, bucket: u16, moves: bool) -> bool {
        let is_foreign = |channel: &Channel| match channel.standing.foreign.as_slice() {
            [] => false,
            [.., ANY_BUCKET] => true,
            foreign => bucket == ANY_BUCKET || foreign.binary_search(&bucket).is_ok(),
        };
        let hold = self.holds.get(&bucket);
        let has_room = match hold.filter(|_| has_keys(self.strategy)) {
            Some(hold) => hold.open < self.room_of(seat),
            None => self.has_room(seat),
        };
        let is_free = match hold {
            _ if bucket == ANY_BUCKET => self.holds.is_empty(),
            Some(hold) => {
                hold.holder == (seat.channel, seat.offer.candidate.id)
                    && !hold.is_broken
                    && !hold.is_closed
                    && !(moves && hold.moving.is_some())
            }
            None => !self.holds.contains_key(&ANY_BUCKET),
        };
        is_free && has_room && !self.channels.iter().any(is_foreign)
    }

    /// The buckets with an open loan of a job that another segment than this owner's front keeps.
    pub(crate) fn buckets_lent_behind_front(&self) -> BucketSet {
        let mut buckets = BucketSet::EMPTY;
        for loan in self.loans.values() {
            if (loan.kept.as_ref()).is_some_and(|it| Some(it.segment) != self.front) {
                buckets.insert(loan.bucket);
            }
        }
        buckets
    }

    /// The number that [`Self::lend`] gives next.
    pub(crate) const fn next_loan(&self) -> u64 {
        self.last_loan + 1
    }

    /// Opens a loan that [`Self::may_lend`] allows: of a job that is `kept`, or else of one that has moved before the `mark`.
    pub(crate) fn lend(
        &mut self,
        seat: &Seat,
        (bucket, record, bytes): (u16, JobRecord, usize),
        kept: Option<Lent>,
        mark: Option<Mark>,
    ) {
        self.last_loan += 1;
        let (number, Candidate { id: member, .. }) = (self.last_loan, seat.offer.candidate);
        let hold = self.holds.entry(bucket).or_insert_with(|| Hold {
            holder: seat.holder(),
            ..Hold::default()
        });
        hold.open += 1;
        hold.is_closed = record.has_failed_alone();
        hold.moving = hold.moving.or_else(|| kept.is_none().then_some(number));
        let channel = &mut self.channels[seat.at];
        let load = channel.loads.entry(member).or_default();
        (load.open, load.bytes) = (load.open + 1, load.bytes + bytes);
        load.buckets += u32::from(hold.open == 1);
        load.suspects += u32::from(record.has_failed_alone());
        let (awaited, batch) = channel.open_batch();
        *awaited = mark.or(*awaited);
        batch.loans.push(Loan {
            number,
            after: std::mem::replace(&mut hold.last, number),
            bucket,
            member,
            record,
            is_moved: kept.is_none(),
            copy: kept.as_ref().map(|lent| lent.message.message.clone()),
        });
        channel.last_bytes += bytes;
        let loan = OpenLoan {
            channel: seat.channel,
            member,
            bucket,
            bytes,
            record,
            kept,
        };
        self.loans.insert(number, loan);
        self.free_seats -= usize::from(!self.has_room(seat));
    }

    /// Returns the job if it is done and was kept.
    fn end_loan(&mut self, at: usize, number: u64, returned: Option<JobRecord>) -> Option<Lent> {
        let loan = self.loans.remove(&number)?;
        let (loads, bucket) = (&mut self.channels[at].loads, loan.bucket);
        let hold = self.holds.get_mut(&bucket)?;
        hold.open -= 1;
        match loads.get_mut(&loan.member) {
            Some(load) if load.open > 1 => {
                (load.open, load.bytes) = (load.open - 1, load.bytes - loan.bytes);
                load.buckets -= u32::from(hold.open == 0);
                load.suspects -= u32::from(loan.record.has_failed_alone());
            }
            _ => _ = loads.remove(&loan.member),
        }
        hold.moving.take_if(|moving| *moving == number);
        hold.is_broken |= returned.is_some();
        let done = match (returned, loan.kept) {
            (Some(record), Some(lent)) => {
                self.back.entry(bucket).or_default().push(Returned {
                    number,
                    bucket,
                    record,
                    lent,
                });
                None
            }
            (_, kept) => kept,
        };
        if hold.open == 0 {
            self.holds.remove(&bucket);
            self.cleared
                .extend(self.back.remove(&bucket).into_iter().flatten());
        }
        done
    }

    /// The jobs that are back, of the buckets without an open loan, in their order. They must be in a segment again before the
    /// next loan.
    pub(crate) fn take_cleared(&mut self) -> Vec<Returned> {
        self.cleared.sort_by_key(|returned| returned.number);
        std::mem::take(&mut self.cleared)
    }
}

impl Channel {
    /// The batch that takes the next loan.
    fn open_batch(&mut self) -> &mut (Option<Mark>, Batch) {
        if self.unsent.is_empty() || self.last_bytes >= BATCH_BYTES {
            let batch = Batch {
                channel: self.id,
                number: self.next_batch,
                ..Batch::default()
            };
            self.unsent.push_back((None, batch));
            (self.next_batch, self.last_bytes) = (self.next_batch + 1, 0);
        }
        self.unsent.back_mut().expect("one was just added")
    }
}
