// SPDX-License-Identifier: Apache-2.0

//! Many clients send one large message each at the same moment, while sensors send small ones to the same node.

use std::net::SocketAddr;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};

use super::client::Client;
use super::{joined, milliseconds};
use crate::args::Args;
use crate::clock;
use crate::scenario::{Figures, parse_protocol, positive};
use crate::target::Endpoint;
use crate::transport::Transport;
use crate::verify::Tally;
use crate::wire::{Protocol, STAMP_BYTES, Template};

const SENSOR_PAYLOAD_BYTES: usize = 64;
const SENSOR_PAUSE: Duration = Duration::from_millis(20);

/// A small publisher with a subscriber of its own.
struct Sensor {
    publisher: Client,
    subscriber: Client,
    template: Template,
}

impl Sensor {
    fn open([from, to]: [SocketAddr; 2], protocol: Protocol, run: u32, at: u32) -> Result<Self> {
        let topic = format!("sensor/{run:08x}/{at}");
        let template = Template::new(protocol, &topic, 1, run, at, SENSOR_PAYLOAD_BYTES);
        let mut subscriber = Client::open(to, protocol, format!("b{run:08x}r{at}"), true)?;
        subscriber.subscribe(topic)?;
        Ok(Self {
            publisher: Client::open(from, protocol, format!("b{run:08x}s{at}"), true)?,
            subscriber,
            template,
        })
    }

    /// Sends one message at a time until the burst is over. Returns the longest delay (ns).
    fn run(mut self, is_over: &AtomicBool) -> Result<u64> {
        let (mut sequence, mut longest_ns) = (0, 0);
        while sequence == 0 || !is_over.load(Ordering::Relaxed) {
            self.publisher.publish(&self.template, sequence)?;
            self.publisher.await_puback()?;
            let stamp = self.subscriber.receive()?;
            ensure!(stamp.sequence == sequence, "a message came out of order");
            longest_ns = longest_ns.max(clock::now_ns() - stamp.intended_ns);
            sequence += 1;
            std::thread::sleep(SENSOR_PAUSE);
        }
        Ok(longest_ns)
    }
}

pub(super) fn run(args: &Args, endpoint: &Endpoint, run: u32) -> Result<Figures> {
    let (protocol, payload_bytes) = (parse_protocol(args)?, args.number("payload")?);
    ensure!(
        (STAMP_BYTES..200 << 20).contains(&payload_bytes),
        "--payload is from {STAMP_BYTES} bytes to 200 MiB"
    );
    let from = endpoint.addr(Transport::Tcp)?;
    let to = endpoint.of_subscribers().addr(Transport::Tcp)?;
    let topic = format!("burst/{run:08x}");
    let mut subscriber = Client::open(to, protocol, format!("b{run:08x}"), true)?;
    subscriber.subscribe(topic.clone())?;
    let sensors =
        (0..args.number("sensors")?).map(|at| Sensor::open([from, to], protocol, run, at));
    let sensors = sensors.collect::<Result<Vec<_>>>()?;
    let count: u32 = positive(args, "senders")?;
    let senders =
        (0..count).map(|at| Client::open(from, protocol, format!("b{run:08x}p{at}"), true));
    let senders = senders.collect::<Result<Vec<_>>>()?;

    let template = Template::new(protocol, &topic, 1, run, 0, payload_bytes);
    let (start, is_over) = (Barrier::new(senders.len() + 1), AtomicBool::new(false));
    let mut figures = Figures::default();
    std::thread::scope(|scope| {
        let (start, is_over, template) = (&start, &is_over, &template);
        let sense = |sensor: Sensor| scope.spawn(move || sensor.run(is_over));
        let sensors: Vec<_> = sensors.into_iter().map(sense).collect();
        let send = |(sequence, mut sender): (u64, Client)| {
            scope.spawn(move || {
                start.wait();
                sender.publish(template, sequence)?;
                sender.await_puback()
            })
        };
        let senders: Vec<_> = (0..).zip(senders).map(send).collect();

        start.wait();
        let (begun_ns, mut tally, mut arrived) = (clock::now_ns(), Tally::default(), 0);
        while arrived < count
            && let Ok(stamp) = subscriber.receive()
        {
            arrived += u32::from(tally.record(stamp.sequence));
        }
        figures.put("burst_s", clock::seconds(clock::now_ns() - begun_ns));
        is_over.store(true, Ordering::Relaxed);
        figures.put("arrived", arrived.into());
        if arrived < count {
            let failure = format!("{arrived} of {count} large messages arrived");
            figures.failures.push(failure);
        }

        let senders: Vec<_> = senders.into_iter().map(joined).collect();
        let sensors: Vec<_> = sensors.into_iter().map(joined).collect();
        let longest_ns = sensors.iter().flatten().max().copied().unwrap_or(0);
        figures.put("sensor_delay_max_ms", milliseconds(longest_ns));
        note_failed(&mut figures, "senders_failed", &senders);
        note_failed(&mut figures, "sensors_failed", &sensors);
    });
    Ok(figures)
}

/// Counts the clients that were disconnected, refused or lost a message, and names the first cause.
fn note_failed<T>(figures: &mut Figures, name: &'static str, results: &[Result<T>]) {
    let errors = results.iter().filter_map(|result| result.as_ref().err());
    let errors: Vec<_> = errors.collect();
    figures.put(name, errors.len() as f64);
    if let Some(first) = errors.first() {
        let failure = format!("{name}: {}, the first: {first:#}", errors.len());
        figures.failures.push(failure);
    }
}
