// SPDX-License-Identifier: Apache-2.0

//! The floor of a request that passes through several threads and nodes: their system calls, and no other work.
//!
//! A path names the threads that a request visits, by kind and node, as `s0,l0,l1,d1,l1,l0,s0`:
//!
//! | | Thread | Does |
//! |---|---|---|
//! | `s` | Shard | Passes requests on. That of node 0 reads them from a TCP client, and answers |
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
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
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
    client: Option<TcpStream>,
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

    /// Sends requests at `rate` from a client on `client_cpus`. The threads run until the process ends.
    pub(crate) fn run(
        self,
        dir: &Path,
        rate: f64,
        for_ns: u64,
        client_cpus: &[usize],
    ) -> Result<Outcome> {
        let mut client = self.start(dir)?;
        target::pin(client_cpus)?;
        let count = (clock::seconds(for_ns) * rate).ceil() as usize;
        let (mut sent_ns, mut latency) = (
            Vec::new(),
            Histogram::new_with_bounds(1, 60 * SECOND_NS, 3)?,
        );
        let (began_ns, cpu_before_ns) = (clock::now_ns(), cpu_of_others_ns());
        while latency.len() < count as u64 {
            let due_ns = began_ns + (sent_ns.len() as f64 / rate * SECOND_NS as f64) as u64;
            let wait_ns = if sent_ns.len() < count {
                due_ns.saturating_sub(clock::now_ns())
            } else {
                10 * SECOND_NS
            };
            let timeout = Duration::from_nanos(wait_ns).try_into()?;
            if poll(&mut [PollFd::new(&client, PollFlags::IN)], Some(&timeout))? > 0 {
                let mut request = [0; 4];
                client.read_exact(&mut request)?;
                latency.saturating_record(
                    clock::now_ns() - sent_ns[u32::from_be_bytes(request) as usize],
                );
            } else {
                ensure!(sent_ns.len() < count, "a request got no answer");
                let request = (sent_ns.len() as u32).to_be_bytes();
                sent_ns.push(clock::now_ns());
                client.write_all(&request)?;
            }
        }
        let cpu_ns_per_request =
            cpu_of_others_ns().saturating_sub(cpu_before_ns) as f64 / count as f64;
        Ok(Outcome {
            cpu_ns_per_request,
            latency,
        })
    }

    /// Starts the threads, and returns the client's connection.
    fn start(self, dir: &Path) -> Result<TcpStream> {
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
        let client = TcpStream::connect(listener.local_addr()?)?;
        let (served, _) = listener.accept()?;
        client.set_nodelay(true)?;
        served.set_nodelay(true)?;
        let (hops, mailboxes, mut served) = (Arc::new(self), Arc::new(mailboxes), Some(served));
        for &place in mailboxes.keys() {
            let station = Station {
                place,
                hops: hops.clone(),
                mailboxes: mailboxes.clone(),
                file: (place.0 == 'd').then(|| unnamed_file(dir)).transpose()?,
                client: served.take_if(|_| place == FIRST),
                ended: HashMap::new(),
            };
            thread::spawn(move || {
                station
                    .run()
                    .inspect_err(|error| eprintln!("corqtt-bench: {error:#}"))
            });
        }
        Ok(client)
    }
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
    /// Runs until the client has gone, or for ever.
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
        let socket = self
            .client
            .as_ref()
            .map_or_else(|| own.socket.as_fd(), AsFd::as_fd);
        let mut waited =
            [own.wake.as_fd(), socket].map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
        poll(&mut waited, None)?;
        let [is_woken, is_readable] = waited.map(|fd| !fd.revents().is_empty());
        if is_woken {
            rustix::io::read(&own.wake, &mut [0; 8])?;
        }
        let mut tokens =
            std::mem::take(&mut *own.tokens.lock().unwrap_or_else(PoisonError::into_inner));
        match self.client.as_ref() {
            _ if !is_readable => {}
            Some(mut client) => {
                let length = client.read(buffer)?;
                if length == 0 {
                    return Ok(None);
                }
                for &request in buffer[..length].as_chunks().0 {
                    tokens.extend(self.hops.stages[0].start(u32::from_be_bytes(request)));
                }
            }
            None => loop {
                match own.socket.recv(buffer) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    length => tokens.extend(buffer[..length?].as_chunks::<8>().0),
                }
            },
        }
        Ok(Some(tokens))
    }

    fn pass_on(&mut self, tokens: Vec<Token>) -> Result<()> {
        let (mut onward, mut answers) = (BTreeMap::<Place, Vec<Token>>::new(), Vec::new());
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
                    None => answers.extend(request.to_be_bytes()),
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
        if let Some(client) = self.client.as_mut().filter(|_| !answers.is_empty()) {
            client.write_all(&answers)?;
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
        let outcome = hops.run(&std::env::temp_dir(), 1000.0, SECOND_NS / 50, &[])?;
        assert_eq!(outcome.latency.len(), 20);
        Ok(())
    }

    #[test]
    fn a_stage_waits_only_for_paths_that_lead_to_the_next() -> Result<()> {
        let words = "s0,l0 s0,d0 then l0 l0,l1,l0 l0,l2,l0 then l0,t0,s0";
        let hops = parse(&Vec::from_iter(words.split(' ')), Some(2))?;
        let needed = Vec::from_iter(hops.stages.iter().map(|stage| stage.needed));
        assert_eq!(needed, [1, 2, 1]);
        let outcome = hops.run(&std::env::temp_dir(), 1000.0, SECOND_NS / 50, &[])?;
        assert_eq!(outcome.latency.len(), 20);
        assert!(parse(&["s0,l0", "then", "l1,l0,s0"], None).is_err());
        assert!(parse(&["s0,d0,s0", "then"], None).is_err());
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
