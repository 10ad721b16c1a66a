// SPDX-License-Identifier: Apache-2.0

//! Publishes a backlog with QoS 1. Each publisher takes its streams in turn, and keeps its window full.

use anyhow::{Context, Result, bail, ensure};

use super::ledger::Ledger;
use super::{POLL_NS, PROTOCOL};
use crate::clock;
use crate::link::{Flushed, Link, Poller};
use crate::opening::SCRATCH_BYTES;
use crate::scenario::Figures;
use crate::transport::Dial;
use crate::wire::{self, ConnectOptions, PublishHead, kind};

/// The size of one write.
const BATCH_BYTES: usize = 128 * 1024;

pub(super) fn run(node: &Dial, ledger: &mut Ledger, window: u64, stall_ns: u64) -> Result<Figures> {
    let mut poller = Poller::new()?;
    let mut publishers = Vec::new();
    for number in 0..ledger.plan().publishers {
        let publisher = Publisher::connect(node, ledger, number, window)?;
        poller.add(&publisher.link, number)?;
        publishers.push(publisher);
    }
    let total: u64 = publishers.iter().map(|publisher| publisher.total).sum();
    let mut scratch = vec![0; SCRATCH_BYTES];
    let mut now = Progress {
        at_ns: clock::now_ns(),
        answered: 0,
        acknowledged: 0,
    };
    let (start, mut first_tenth_end, mut last_tenth_start) = (now, now, now);
    while now.answered < total {
        for at in 0..poller.wait(POLL_NS)? {
            let (number, readable, _) = poller.event(at);
            let publisher = &mut publishers[number];
            let failed = || format!("publisher {number} failed after {} PUBACKs", now.answered);
            if readable {
                let received = publisher.receive(ledger, &mut scratch);
                received.with_context(failed)?;
            }
            publisher.send(ledger).with_context(failed)?;
        }
        let answered = publishers.iter().map(|publisher| publisher.answered).sum();
        if answered == now.answered {
            ensure!(
                clock::now_ns() - now.at_ns < stall_ns,
                "stalled: no PUBACK for {} s, after {answered} of {total}",
                clock::seconds(stall_ns)
            );
            continue;
        }
        now = Progress {
            at_ns: clock::now_ns(),
            answered,
            acknowledged: answered - ledger.faults().refused,
        };
        // each tenth is widened to whole turns, so that its time is never zero
        if first_tenth_end.answered * 10 < total {
            first_tenth_end = now;
        }
        if answered * 10 <= total * 9 {
            last_tenth_start = now;
        }
    }

    let mut figures = Figures::default();
    figures.put("acknowledged", now.acknowledged as f64);
    figures.put("refused", (total - now.acknowledged) as f64);
    if let Some(code) = publishers.iter().find_map(|publisher| publisher.refusal) {
        figures.put("refusal_code", code.into());
    }
    figures.put("seconds", clock::seconds(now.at_ns - start.at_ns));
    figures.put("per_s", now.rate_since(start));
    figures.put("first_tenth_per_s", first_tenth_end.rate_since(start));
    figures.put("last_tenth_per_s", now.rate_since(last_tenth_start));
    for publisher in publishers {
        publisher.link.close();
    }
    Ok(figures)
}

#[derive(Clone, Copy)]
struct Progress {
    at_ns: u64,
    /// PUBACKs, including refusals.
    answered: u64,
    acknowledged: u64,
}

impl Progress {
    fn rate_since(self, earlier: Self) -> f64 {
        (self.acknowledged - earlier.acknowledged) as f64
            / clock::seconds(self.at_ns - earlier.at_ns)
    }
}

struct Publisher {
    link: Link,
    streams: Vec<(usize, PublishHead)>,
    window: u64,
    /// `answered <= sent <= total` (messages)
    total: u64,
    sent: u64,
    answered: u64,
    /// The reason code of the last refusal.
    refusal: Option<u8>,
}

impl Publisher {
    fn connect(node: &Dial, ledger: &Ledger, number: usize, window: u64) -> Result<Self> {
        let options = ConnectOptions {
            protocol: PROTOCOL,
            client_id: format!("backlog-publisher-{number}"),
            clean: true,
            keep_alive_secs: 0,
        };
        let link = Link::open(node, &options)?;
        let plan = ledger.plan();
        let head = |stream| PublishHead::new(&ledger.topic_of_stream(stream), plan.payload_bytes);
        let streams = (number..ledger.streams()).step_by(plan.publishers);
        let streams: Vec<_> = streams.map(|stream| (stream, head(stream))).collect();
        Ok(Self {
            window: window.min(link.receive_maximum.into()),
            link,
            total: streams.len() as u64 * u64::from(ledger.stream_length()),
            streams,
            sent: 0,
            answered: 0,
            refusal: None,
        })
    }

    /// Publishes until the window or the socket is full.
    fn send(&mut self, ledger: &Ledger) -> Result<()> {
        let until = self.total.min(self.answered + self.window);
        while matches!(self.link.flush()?, Flushed::All) && self.sent < until {
            while self.sent < until && self.link.out.len() < BATCH_BYTES {
                let (at, sequence) = position(self.sent, self.streams.len());
                let (stream, head) = &self.streams[at];
                head.put(&mut self.link.out, packet_id(self.sent));
                ledger.put_payload(&mut self.link.out, *stream, sequence);
                self.sent += 1;
            }
        }
        Ok(())
    }

    fn receive(&mut self, ledger: &mut Ledger, scratch: &mut [u8]) -> Result<()> {
        let mut handle = |_: &mut Vec<u8>, first: u8, body: &[u8]| {
            match first >> 4 {
                kind::PUBACK => {}
                kind::DISCONNECT => {
                    let code = body.first().unwrap_or(&0);
                    bail!("the broker sent DISCONNECT with {code:#04x}")
                }
                _ => bail!("the broker sent a packet with first byte {first:#04x}"),
            }
            let (id, code) = wire::acked(first, body)?;
            // [MQTT5-4.6.0-2]
            ensure!(
                self.answered < self.sent && id == packet_id(self.answered),
                "the PUBACK with packet id {id} is out of order"
            );
            if code >= 0x80 {
                let (at, sequence) = position(self.answered, self.streams.len());
                ledger.refuse(self.streams[at].0, sequence)?;
                self.refusal = Some(code);
            }
            self.answered += 1;
            Ok(())
        };
        while self.link.read_packets(scratch, &mut handle)? {}
        Ok(())
    }
}

/// The index among a publisher's streams, and the sequence number, of its message with that number.
fn position(number: u64, streams: usize) -> (usize, u32) {
    let streams = streams as u64;
    ((number % streams) as usize, (number / streams) as u32)
}

fn packet_id(number: u64) -> u16 {
    (number % u64::from(u16::MAX)) as u16 + 1
}
