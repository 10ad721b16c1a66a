// SPDX-License-Identifier: Apache-2.0

//! The clients of a backlog's sessions. A client that is refused or disconnected connects again.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};

use anyhow::{Context, Error, Result, bail, ensure};

use super::ledger::Ledger;
use super::{POLL_NS, PROTOCOL};
use crate::clock::{self, SECOND_NS};
use crate::link::{Link, Poller, Refused};
use crate::opening::SCRATCH_BYTES;
use crate::scenario::Figures;
use crate::transport::Dial;
use crate::verify::Faults;
use crate::wire::{self, ConnectOptions, kind};

const SESSION_EXPIRY_SECS: u32 = 7 * 24 * 3600;
/// The most sockets that are opened, and the most that are read, between two polls.
const SOCKETS_PER_TURN: usize = 256;
const RETRY_NS: u64 = SECOND_NS / 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    Subscribe,
    /// Receive for that long, and until each session has had a message.
    Resume {
        for_ns: u64,
    },
    Drain,
    /// Drain the first so many sessions, and leave the others alone.
    DrainFirst(usize),
}

/// Connects at most `connections` sessions at a time, until all have reached the goal.
pub(super) fn run(
    nodes: &[Dial],
    ledger: &mut Ledger,
    goal: Goal,
    connections: usize,
    stall_ns: u64,
) -> Result<Figures> {
    let (began_ns, arrived_before) = (clock::now_ns(), ledger.arrived());
    let mut subscribers = Subscribers::new(nodes, ledger, goal, connections)?;
    let (mut progress, mut progress_ns) = (subscribers.progress(), began_ns);
    let mut figures = Figures::default();
    while !subscribers.is_done(clock::now_ns() - began_ns) {
        subscribers.turn()?;
        if subscribers.progress() != progress {
            (progress, progress_ns) = (subscribers.progress(), clock::now_ns());
        } else if clock::now_ns() - progress_ns >= stall_ns {
            figures.failures.push(subscribers.describe_stall(stall_ns));
            break;
        }
    }
    let seconds = clock::seconds(clock::now_ns() - began_ns);
    subscribers.put_figures(&mut figures, began_ns);
    drop(subscribers);

    let faults = ledger.faults();
    figures.put("seconds", seconds);
    figures.put(
        "per_s",
        (ledger.arrived() - arrived_before) as f64 / seconds,
    );
    figures.put("arrived", ledger.arrived() as f64);
    figures.put("duplicates", faults.duplicates as f64);
    let faults = Faults {
        lost: if goal == Goal::Drain { faults.lost } else { 0 },
        // the fill step reports them
        refused: 0,
        ..faults
    };
    figures.failures.extend(faults.verdict(1));
    if let gone @ 1.. = ledger.sessions_gone() {
        let failure = format!("{gone} sessions were not present");
        figures.failures.push(failure);
    }
    Ok(figures)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Connecting,
    AwaitingConnack,
    Connected,
    /// DISCONNECT is sent. The session is offline once the broker has closed the connection.
    Closing,
}

#[derive(Default)]
struct Client {
    connection: Option<(Link, Stage)>,
    /// Whether the session is in `Subscribers::ready`.
    is_ready: bool,
    /// The time of the first CONNACK that accepted the client.
    connack_ns: Option<u64>,
    first_message_ns: Option<u64>,
}

struct Subscribers<'a> {
    nodes: &'a [Dial],
    ledger: &'a mut Ledger,
    goal: Goal,
    poller: Poller,
    scratch: Vec<u8>,
    /// By session.
    clients: Vec<Client>,
    /// The sessions without a connection, each with the time of its next attempt, ascending.
    due: VecDeque<(u64, usize)>,
    /// The sessions whose sockets may have input. Each gets one read in its turn, so that no long queue delays the others.
    ready: VecDeque<usize>,
    /// How many more connections may be opened.
    free_connections: usize,
    unfinished: usize,
    without_message: usize,
    retries: u64,
    last_error: Option<Error>,
}

impl<'a> Subscribers<'a> {
    fn new(
        nodes: &'a [Dial],
        ledger: &'a mut Ledger,
        goal: Goal,
        connections: usize,
    ) -> Result<Self> {
        let sessions = 0..ledger.plan().sessions;
        let is_due = |&session: &usize| match goal {
            Goal::Subscribe => true,
            Goal::DrainFirst(count) if session >= count => false,
            _ => !ledger.is_finished(session),
        };
        let due = sessions.clone().filter(is_due).map(|session| (0, session));
        let due: VecDeque<_> = due.collect();
        Ok(Self {
            nodes,
            ledger,
            goal,
            poller: Poller::new()?,
            scratch: vec![0; SCRATCH_BYTES],
            clients: sessions.map(|_| Client::default()).collect(),
            ready: VecDeque::new(),
            free_connections: connections,
            unfinished: due.len(),
            without_message: due.len(),
            due,
            retries: 0,
            last_error: None,
        })
    }

    fn is_done(&self, elapsed_ns: u64) -> bool {
        match self.goal {
            _ if self.unfinished == 0 => true,
            Goal::Resume { for_ns } => self.without_message == 0 && elapsed_ns >= for_ns,
            Goal::Subscribe | Goal::Drain | Goal::DrainFirst(_) => false,
        }
    }

    fn progress(&self) -> (u64, usize) {
        (self.ledger.arrived(), self.unfinished)
    }

    fn turn(&mut self) -> Result<()> {
        let is_busy = self.open_due()? || !self.ready.is_empty();
        for at in 0..self.poller.wait(if is_busy { 0 } else { POLL_NS })? {
            self.mark_ready(self.poller.event(at).0);
        }
        for _ in 0..self.ready.len().min(SOCKETS_PER_TURN) {
            let session = self.ready.pop_front().expect("the length was read above");
            self.clients[session].is_ready = false;
            match self.step(session) {
                Ok(true) => self.mark_ready(session),
                Ok(false) => {}
                Err(error) => self.handle_close(session, error)?,
            }
        }
        // the other members get nothing more that would make them look
        if self.ledger.plan().is_group && self.ledger.is_finished(0) {
            (0..self.clients.len()).for_each(|member| self.mark_ready(member));
        }
        Ok(())
    }

    /// Opens sockets for the sessions that are due. Returns whether more sessions may be due.
    fn open_due(&mut self) -> Result<bool> {
        let now_ns = clock::now_ns();
        for _ in 0..SOCKETS_PER_TURN {
            let next = self.due.front().filter(|_| self.free_connections > 0);
            let Some(&(_, session)) = next.filter(|next| next.0 <= now_ns) else {
                return Ok(false);
            };
            self.due.pop_front();
            let link = Link::begin(&self.nodes[session % self.nodes.len()], PROTOCOL)?;
            self.poller.add(&link, session)?;
            self.clients[session].connection = Some((link, Stage::Connecting));
            self.free_connections -= 1;
        }
        Ok(true)
    }

    fn mark_ready(&mut self, session: usize) {
        if !std::mem::replace(&mut self.clients[session].is_ready, true) {
            self.ready.push_back(session);
        }
    }

    /// Reads a session's socket once, and sends the answers in one write. Returns whether the socket may hold more.
    fn step(&mut self, session: usize) -> Result<bool> {
        let (client, ledger, goal) = (&mut self.clients[session], &mut *self.ledger, self.goal);
        let Some((link, stage)) = &mut client.connection else {
            return Ok(false);
        };
        if *stage == Stage::Connecting {
            link.connected()?;
            queue_connect(&mut link.out, session);
            *stage = Stage::AwaitingConnack;
        }
        let mut is_subscribed = false;
        let has_read = link.read_packets(&mut self.scratch, |out, first, body| {
            match (*stage, first >> 4) {
                (Stage::Connected | Stage::Closing, kind::PUBLISH) => {
                    let delivery = wire::delivery(first, body, PROTOCOL)?;
                    ensure!(delivery.qos == 1, "a message has QoS {}", delivery.qos);
                    ledger.receive(session, delivery.payload);
                    if *stage == Stage::Connected {
                        wire::ack(out, kind::PUBACK, delivery.packet_id);
                    }
                    if client.first_message_ns.is_none() {
                        client.first_message_ns = Some(clock::now_ns());
                        self.without_message -= 1;
                    }
                }
                (Stage::AwaitingConnack, kind::CONNACK) => {
                    let code = wire::connack(body, PROTOCOL)?.code;
                    if code != 0 {
                        return Err(Refused(code)).context("CONNECT was refused");
                    }
                    client.connack_ns.get_or_insert_with(clock::now_ns);
                    *stage = Stage::Connected;
                    if goal == Goal::Subscribe {
                        wire::subscribe(out, PROTOCOL, 1, &[ledger.filter_of_session(session)], 1);
                    } else if body[0] & 1 == 0 {
                        ledger.give_up(session);
                    }
                }
                (Stage::Connected, kind::SUBACK) => {
                    let granted = wire::suback(body, PROTOCOL)?;
                    ensure!(granted == [1], "the broker granted {granted:?} for QoS 1");
                    is_subscribed = true;
                }
                (_, kind::DISCONNECT) => {
                    let code = body.first().copied().unwrap_or(0);
                    return Err(Refused(code)).context("the broker sent DISCONNECT");
                }
                _ => bail!("the broker sent a packet with first byte {first:#04x}"),
            }
            Ok(())
        })?;
        let is_finished = is_subscribed || goal != Goal::Subscribe && ledger.is_finished(session);
        if *stage == Stage::Connected && is_finished {
            *stage = Stage::Closing;
            link.finish()?;
        } else {
            link.flush()?;
        }
        Ok(has_read)
    }

    /// Ends a session's connection. Passes the error on if another attempt cannot help.
    fn handle_close(&mut self, session: usize, error: Error) -> Result<()> {
        let is_transient = match error.downcast_ref::<io::Error>() {
            Some(error) => error.kind() != ErrorKind::ConnectionRefused,
            None => error.is::<Refused>(),
        };
        if !is_transient {
            return Err(error.context(format!("the client of session {session} failed")));
        }
        let client = &mut self.clients[session];
        self.free_connections += 1;
        if let Some((_, Stage::Closing)) = client.connection.take() {
            self.unfinished -= 1;
            self.without_message -= usize::from(client.first_message_ns.is_none());
        } else {
            self.due.push_back((clock::now_ns() + RETRY_NS, session));
            self.retries += 1;
            self.last_error = Some(error);
        }
        Ok(())
    }

    fn describe_stall(&self, stall_ns: u64) -> String {
        let (seconds, unfinished) = (clock::seconds(stall_ns), self.unfinished);
        let stall = format!("stalled: {unfinished} sessions made no progress for {seconds} s");
        match &self.last_error {
            Some(error) => format!("{stall}; {} retries, the last: {error:#}", self.retries),
            None => stall,
        }
    }

    fn put_figures(&self, figures: &mut Figures, began_ns: u64) {
        let mut put_max = |name, span_ns: &dyn Fn(&Client) -> Option<u64>| {
            if let Some(ns) = self.clients.iter().filter_map(span_ns).max() {
                figures.put(name, clock::seconds(ns));
            }
        };
        put_max("last_connack_s", &|client| {
            Some(client.connack_ns? - began_ns)
        });
        put_max("last_first_message_s", &|client| {
            Some(client.first_message_ns? - began_ns)
        });
        put_max("connack_to_message_max_s", &|client| {
            Some(client.first_message_ns? - client.connack_ns?)
        });
        figures.put("retries", self.retries as f64);
    }
}

fn queue_connect(out: &mut Vec<u8>, session: usize) {
    let options = ConnectOptions {
        protocol: PROTOCOL,
        client_id: format!("backlog-{session}"),
        clean: false,
        keep_alive_secs: 0,
    };
    wire::connect_with(out, &options, None, SESSION_EXPIRY_SECS, None);
}
