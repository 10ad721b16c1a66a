// SPDX-License-Identifier: Apache-2.0

//! The floor of a request that passes through several threads and nodes: their system calls, and no other work.
//!
//! A path names the threads that a request visits, by kind and node, as `s0,l0,l1,d1,l1,l0,s0`:
//!
//! | | Thread | Does |
//! |---|---|---|
//! | `s` | Shard | Passes requests on. That of node 0 reads them from TCP clients, and answers |
//! | `l` | Link | Sends a datagram to the link of another node |
//! | `d` | Disk | Appends what has arrived to a file, and syncs it |
//! | `t` | Store thread | Passes requests on |
//!
//! The word `then` separates stages. A request takes all paths of a stage at once. It goes on when enough of them have reached the
//! thread where the next stage begins. Nothing waits for a path that ends elsewhere.
//!
//! Each thread waits in `poll`, and handles all that has arrived at once.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::num::NonZeroUsize;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::time::{ClockId, clock_gettime};

use crate::clock::{self, SECOND_NS};
use crate::target;

/// What a request adds to a file.
const RECORD: [u8; 128] = [0xA5; 128];
/// A request on its way: its number (u32), its path (u16), and its place on that path (u16).
type Token = [u8; 8];
/// A kind and a node.
type Place = (char, u8);
const FIRST: Place = ('s', 0);
/// The run fails if no answer comes for this long.
const STALL_NS: u64 = 10 * SECOND_NS;

pub(crate) struct Hops {
    paths: Vec<Vec<Place>>,
    stages: Vec<Stage>,
}

struct Stage {
    paths: Range<usize>,
    /// Where the next stage begins, or the client is answered.
    end: Place,
    /// How many paths must have reached `end`.
    needed: usize,
}

#[derive(Clone, Copy)]
pub(crate) enum Load {
    /// Requests a second, from one client.
    Rate(f64),
    /// Each client keeps one request in flight.
    Clients(NonZeroUsize),
}

/// The clients' ends of their connections. They take the requests' numbers in turn.
struct Clients {
    streams: Vec<TcpStream>,
    /// When each unanswered request was sent.
    sent_ns: HashMap<u32, u64>,
    latency: Histogram<u64>,
}

pub(crate) struct Outcome {
    pub(crate) cpu_ns_per_request: f64,
    pub(crate) latency: Histogram<u64>,
}

struct Mailbox {
    tokens: Mutex<Vec<Token>>,
    wake: OwnedFd,
    socket: UdpSocket,
}

struct Station {
    place: Place,
    hops: Arc<Hops>,
    mailboxes: Arc<BTreeMap<Place, Mailbox>>,
    file: Option<File>,
    /// Only the first shard has clients.
    clients: Vec<TcpStream>,
    /// How many paths of each request and stage have ended here.
    ended: HashMap<(u32, usize), usize>,
}

fn token(request: u32, path: usize, step: usize) -> Token {
    (u64::from(request) << 32 | (path as u64) << 16 | step as u64).to_be_bytes()
}

fn parse_path(text: &str) -> Result<Vec<Place>> {
    let place = |word: &str| {
        let (kind, node) = word.split_at_checked(1)?;
        Some((
            kind.parse().ok().filter(|kind| "sldt".contains(*kind))?,
            node.parse().ok()?,
        ))
    };
    let places: Option<Vec<Place>> = text.split(',').map(place).collect();
    places.with_context(|| format!("{text} is no path like s0,d0,s0"))
}

impl Stage {
    fn start(&self, request: u32) -> impl Iterator<Item = Token> {
        self.paths.clone().map(move |path| token(request, path, 0))
    }
}

impl Hops {
    /// A stage with fewer paths than `needed` waits for all of them.
    pub(crate) fn parse(words: &[String], needed: Option<usize>) -> Result<Self> {
        let (mut paths, mut stages, mut end) = (Vec::new(), Vec::new(), FIRST);
        for stage in words.rsplit(|word| word == "then") {
            let first = paths.len();
            for text in stage {
                paths.push(parse_path(text)?);
            }
            let own = &paths[first..];
            let arriving = own.iter().filter(|path| path.ends_with(&[end])).count();
            ensure!(
                arriving > 0,
                "one of {stage:?} must end at {}{}",
                end.0,
                end.1
            );
            let start = own[0][0];
            ensure!(
                own.iter().all(|path| path[0] == start),
                "{stage:?} must begin at the same thread"
            );
            stages.push(Stage {
                paths: first..paths.len(),
                end,
                needed: arriving.min(needed.unwrap_or(arriving)),
            });
            end = start;
        }
        stages.reverse();
        ensure!(end == FIRST, "the first path must begin at s0");
        ensure!(
            needed.is_none_or(
                |needed| needed > 0 && stages.iter().any(|stage| stage.needed == needed)
            ),
            "--needed must be between 1 and the number of paths in a stage"
        );
        Ok(Self { paths, stages })
    }

    /// Sends requests from clients on `client_cpus`. The threads run until the process ends.
    pub(crate) fn run(
        self,
        dir: &Path,
        load: Load,
        for_ns: u64,
        client_cpus: &[usize],
    ) -> Result<Outcome> {
        let count = match load {
            Load::Rate(_) => 1,
            Load::Clients(count) => count.get(),
        };
        let mut clients = Clients {
            streams: self.start(dir, count)?,
            sent_ns: HashMap::new(),
            latency: Histogram::new_with_bounds(1, 60 * SECOND_NS, 3)?,
        };
        target::pin(client_cpus)?;
        let cpu_before_ns = cpu_of_others_ns();
        match load {
            Load::Rate(rate) => clients.ask_steadily(rate, for_ns)?,
            Load::Clients(_) => clients.ask_in_turn(for_ns)?,
        }
        while !clients.sent_ns.is_empty() {
            clients.await_answers()?;
        }
        let cpu_ns = cpu_of_others_ns().saturating_sub(cpu_before_ns);
        Ok(Outcome {
            cpu_ns_per_request: cpu_ns as f64 / clients.latency.len() as f64,
            latency: clients.latency,
        })
    }

    /// Starts the threads, and returns the connections of `count` clients.
    fn start(self, dir: &Path, count: usize) -> Result<Vec<TcpStream>> {
        let mut mailboxes = BTreeMap::new();
        for &place in self.paths.iter().flatten() {
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
            socket.set_nonblocking(true)?;
            let (tokens, wake) = (Mutex::default(), eventfd(0, EventfdFlags::NONBLOCK)?);
            mailboxes.insert(
                place,
                Mailbox {
                    tokens,
                    wake,
                    socket,
                },
            );
        }
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let (mut clients, mut served) = (Vec::new(), Vec::new());
        for _ in 0..count {
            clients.push(TcpStream::connect(listener.local_addr()?)?);
            served.push(listener.accept()?.0);
        }
        for stream in clients.iter().chain(&served) {
            stream.set_nodelay(true)?;
        }
        let (hops, mailboxes) = (Arc::new(self), Arc::new(mailboxes));
        for &place in mailboxes.keys() {
            let station = Station {
                place,
                hops: hops.clone(),
                mailboxes: mailboxes.clone(),
                file: (place.0 == 'd').then(|| unnamed_file(dir)).transpose()?,
                clients: if place == FIRST {
                    std::mem::take(&mut served)
                } else {
                    Vec::new()
                },
                ended: HashMap::new(),
            };
            thread::spawn(move || {
                station
                    .run()
                    .inspect_err(|error| eprintln!("corqtt-bench: {error:#}"))
            });
        }
        Ok(clients)
    }
}

impl Clients {
    fn ask_steadily(&mut self, rate: f64, for_ns: u64) -> Result<()> {
        let began_ns = clock::now_ns();
        for request in 0..(clock::seconds(for_ns) * rate).ceil() as u32 {
            let due_ns = began_ns + (f64::from(request) / rate * SECOND_NS as f64) as u64;
            while !self
                .answers(due_ns.saturating_sub(clock::now_ns()))?
                .is_empty()
            {}
            self.ask(request)?;
        }
        Ok(())
    }

    fn ask_in_turn(&mut self, for_ns: u64) -> Result<()> {
        let (count, end_ns) = (self.streams.len() as u32, clock::now_ns() + for_ns);
        (0..count).try_for_each(|request| self.ask(request))?;
        while clock::now_ns() < end_ns {
            for request in self.await_answers()? {
                self.ask(request + count)?;
            }
        }
        Ok(())
    }

    fn ask(&mut self, request: u32) -> Result<()> {
        self.sent_ns.insert(request, clock::now_ns());
        let mut stream = &self.streams[request as usize % self.streams.len()];
        Ok(stream.write_all(&request.to_be_bytes())?)
    }

    fn await_answers(&mut self) -> Result<Vec<u32>> {
        let answered = self.answers(STALL_NS)?;
        ensure!(!answered.is_empty(), "a request got no answer");
        Ok(answered)
    }

    /// Waits at most `wait_ns`, and reads one answer of each client that has any.
    fn answers(&mut self, wait_ns: u64) -> Result<Vec<u32>> {
        let sockets = self.streams.iter().map(AsFd::as_fd);
        let ready = readable(sockets, Some(Duration::from_nanos(wait_ns)))?;
        let mut answered = Vec::new();
        for at in ready {
            let mut number = [0; 4];
            self.streams[at].read_exact(&mut number)?;
            let request = u32::from_be_bytes(number);
            let sent_ns = self.sent_ns.remove(&request).context("a second answer")?;
            self.latency.saturating_record(clock::now_ns() - sent_ns);
            answered.push(request);
        }
        Ok(answered)
    }
}

/// Waits until some of `sockets` can be read, and returns their indexes.
fn readable<'a>(
    sockets: impl Iterator<Item = BorrowedFd<'a>>,
    wait: Option<Duration>,
) -> Result<Vec<usize>> {
    let mut waited = Vec::from_iter(sockets.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)));
    let timeout = wait.map(Timespec::try_from).transpose()?;
    poll(&mut waited, timeout.as_ref())?;
    Ok((0..waited.len())
        .filter(|at| !waited[*at].revents().is_empty())
        .collect())
}

fn unnamed_file(dir: &Path) -> Result<File> {
    // the thread's id, since two runs may share a process
    let thread = rustix::thread::gettid().as_raw_nonzero();
    let path = dir.join(format!("corqtt-bench-{thread}.hops"));
    let file = File::create_new(&path).with_context(|| path.display().to_string())?;
    fs::remove_file(&path)?;
    Ok(file)
}

fn cpu_of_others_ns() -> u64 {
    let [process, thread] = [ClockId::ProcessCPUTime, ClockId::ThreadCPUTime]
        .map(clock_gettime)
        .map(|time| time.tv_sec as u64 * SECOND_NS + time.tv_nsec as u64);
    process.saturating_sub(thread)
}

impl Station {
    /// Runs until a client has gone, or for ever.
    fn run(mut self) -> Result<()> {
        let mut buffer = vec![0; 1 << 16];
        while let Some(tokens) = self.receive(&mut buffer)? {
            if let Some(file) = self.file.as_mut().filter(|_| !tokens.is_empty()) {
                file.write_all(&RECORD.repeat(tokens.len()))?;
                file.sync_data()?;
            }
            self.pass_on(tokens)?;
        }
        Ok(())
    }

    fn receive(&self, buffer: &mut [u8]) -> Result<Option<Vec<Token>>> {
        let own = &self.mailboxes[&self.place];
        let clients = self.clients.iter().map(AsFd::as_fd);
        let sockets = [own.wake.as_fd(), own.socket.as_fd()]
            .into_iter()
            .chain(clients);
        let mut tokens = Vec::new();
        for at in readable(sockets, None)? {
            match at {
                0 => {
                    rustix::io::read(&own.wake, &mut [0; 8])?;
                    tokens.append(&mut own.tokens.lock().unwrap_or_else(PoisonError::into_inner));
                }
                1 => loop {
                    match own.socket.recv(buffer) {
                        Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                        length => tokens.extend(buffer[..length?].as_chunks::<8>().0),
                    }
                },
                _ => {
                    let length = (&self.clients[at - 2]).read(buffer)?;
                    if length == 0 {
                        return Ok(None);
                    }
                    for &request in buffer[..length].as_chunks().0 {
                        tokens.extend(self.hops.stages[0].start(u32::from_be_bytes(request)));
                    }
                }
            }
        }
        Ok(Some(tokens))
    }

    fn pass_on(&mut self, tokens: Vec<Token>) -> Result<()> {
        let mut onward = BTreeMap::<Place, Vec<Token>>::new();
        let mut answers = BTreeMap::<usize, Vec<u8>>::new();
        let mut tokens = VecDeque::from(tokens);
        while let Some(bits) = tokens.pop_front().map(u64::from_be_bytes) {
            let (request, path, step) = (
                (bits >> 32) as u32,
                usize::from((bits >> 16) as u16),
                usize::from(bits as u16) + 1,
            );
            if let Some(&next) = self.hops.paths[path].get(step) {
                onward
                    .entry(next)
                    .or_default()
                    .push(token(request, path, step));
                continue;
            }
            let stages = &self.hops.stages;
            let awaits = |stage: &Stage| stage.paths.contains(&path) && stage.end == self.place;
            let Some(stage) = stages.iter().position(awaits) else {
                continue;
            };
            let ended = self.ended.entry((request, stage)).or_default();
            *ended += 1;
            if *ended == stages[stage].needed {
                match stages.get(stage + 1) {
                    Some(next) => tokens.extend(next.start(request)),
                    None => answers
                        .entry(request as usize % self.clients.len())
                        .or_default()
                        .extend(request.to_be_bytes()),
                }
            }
        }
        for (next, tokens) in onward {
            let to = &self.mailboxes[&next];
            if next.1 == self.place.1 {
                to.tokens
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .extend(tokens);
                rustix::io::write(&to.wake, &1u64.to_ne_bytes())?;
            } else {
                self.mailboxes[&self.place]
                    .socket
                    .send_to(tokens.as_flattened(), to.socket.local_addr()?)?;
            }
        }
        for (client, answers) in answers {
            self.clients[client].write_all(&answers)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(paths: &[&str], needed: Option<usize>) -> Result<Hops> {
        Hops::parse(
            &Vec::from_iter(paths.iter().map(|path| (*path).to_owned())),
            needed,
        )
    }

    #[test]
    fn each_request_is_answered_once_after_its_paths() -> Result<()> {
        let hops = parse(&["s0,d0,s0", "s0,l0,l1,s1,d1,s1,l1,l0,s0"], Some(1))?;
        let outcome = hops.run(
            &std::env::temp_dir(),
            Load::Rate(1000.0),
            SECOND_NS / 50,
            &[],
        )?;
        assert_eq!(outcome.latency.len(), 20);
        Ok(())
    }

    #[test]
    fn a_stage_waits_only_for_paths_that_lead_to_the_next() -> Result<()> {
        let words = "s0,l0 s0,d0 then l0 l0,l1,l0 l0,l2,l0 then l0,t0,s0";
        let hops = parse(&Vec::from_iter(words.split(' ')), Some(2))?;
        let needed = Vec::from_iter(hops.stages.iter().map(|stage| stage.needed));
        assert_eq!(needed, [1, 2, 1]);
        let outcome = hops.run(
            &std::env::temp_dir(),
            Load::Rate(1000.0),
            SECOND_NS / 50,
            &[],
        )?;
        assert_eq!(outcome.latency.len(), 20);
        assert!(parse(&["s0,l0", "then", "l1,l0,s0"], None).is_err());
        assert!(parse(&["s0,d0,s0", "then"], None).is_err());
        Ok(())
    }

    #[test]
    fn each_client_gets_an_answer() -> Result<()> {
        let load = Load::Clients(NonZeroUsize::new(7).context("7 is not 0")?);
        let outcome = parse(&["s0,l0,l1,l0,s0"], None)?.run(&std::env::temp_dir(), load, 0, &[])?;
        assert_eq!(outcome.latency.len(), 7);
        Ok(())
    }

    #[test]
    fn a_path_begins_and_ends_at_the_first_shard() {
        for path in ["s0,d0", "d0,l0,s0", "s0,x0,s0", "s0,d,s0", ""] {
            assert!(parse(&[path], None).is_err(), "{path}");
        }
        assert!(parse(&["s0,d0,s0"], Some(2)).is_err());
    }
}
