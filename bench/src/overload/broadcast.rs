// SPDX-License-Identifier: Apache-2.0

//! QoS 1 broadcasts to many offline sessions, while an unrelated persistent client connects again and again.

use std::hash::BuildHasher;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::client::Client;
use super::{joined, milliseconds};
use crate::args::Args;
use crate::scenario::{Figures, positive};
use crate::target::Endpoint;
use crate::transport::Transport;
use crate::wire::{Protocol, Template};
use crate::{clock, stats};

/// MQTT 5 sessions expire, so a run's sessions do not stay for good.
const PROTOCOL: Protocol = Protocol::V5;
const PAYLOAD_BYTES: usize = 64;
/// The number of sessions that are created concurrently.
const CONCURRENCY: u32 = 200;
/// Sessions that come back at the end and must get every message.
const CHECKED: u32 = 100;
const CONNECT_PAUSE: Duration = Duration::from_millis(50);

pub(super) fn run(args: &Args, endpoint: &Endpoint, run: u32) -> Result<Figures> {
    let sessions: u32 = positive(args, "sessions")?;
    let messages: u32 = positive(args, "messages")?;
    let from = endpoint.addr(Transport::Tcp)?;
    let to = endpoint.of_subscribers().addr(Transport::Tcp)?;
    let topic = format!("broadcast/{run:08x}");
    make_sessions(to, run, sessions, &topic)?;

    let mut publisher = Client::open(from, PROTOCOL, format!("b{run:08x}p"), true)?;
    let template = Template::new(PROTOCOL, &topic, 1, run, 0, PAYLOAD_BYTES);
    let mut figures = Figures::default();
    let (mut waits_ms, mut refused) = (Vec::new(), 0);
    let broadcast_ns = std::thread::scope(|scope| {
        let broadcasts = scope.spawn(|| {
            let begun_ns = clock::now_ns();
            for sequence in 0..messages {
                publisher.publish(&template, sequence.into())?;
            }
            (0..messages).try_for_each(|_| publisher.await_puback())?;
            anyhow::Ok(clock::now_ns() - begun_ns)
        });
        while waits_ms.is_empty() || !broadcasts.is_finished() {
            let begun_ns = clock::now_ns();
            let client = Client::open(to, PROTOCOL, format!("b{run:08x}u"), false);
            waits_ms.push(milliseconds(clock::now_ns() - begun_ns));
            if let Err(error) = client.and_then(Client::close) {
                refused += 1;
                figures.failures = vec![format!("{refused} connections failed: {error:#}")];
            }
            std::thread::sleep(CONNECT_PAUSE);
        }
        joined(broadcasts)
    })?;
    figures.put("broadcast_s", clock::seconds(broadcast_ns));
    figures.put("connects", waits_ms.len() as f64);
    figures.put("refused", refused.into());
    figures.put("connack_p50_ms", stats::median(&waits_ms).unwrap_or(0.0));
    figures.put("connack_max_ms", waits_ms.into_iter().fold(0.0, f64::max));

    for at in (0..sessions).step_by(sessions.div_ceil(CHECKED) as usize) {
        let mut client = Client::open(to, PROTOCOL, session_name(run, at), false)?;
        for sequence in 0..u64::from(messages) {
            let came = client.receive()?.sequence;
            ensure!(
                came == sequence,
                "a session got message {came} for {sequence}"
            );
        }
        client.close()?;
    }
    Ok(figures)
}

/// Scattered client ids, like serial numbers or UUIDs, so that the store's key order differs from the fan-out's order.
fn session_name(run: u32, at: u32) -> String {
    let scattered = foldhash::quality::FixedState::default().hash_one((run, at));
    format!("b{scattered:016x}")
}

fn make_sessions(addr: SocketAddr, run: u32, count: u32, topic: &str) -> Result<()> {
    let make = |first: u32| {
        (first..count)
            .step_by(CONCURRENCY as usize)
            .try_for_each(|at| {
                let mut client = Client::open(addr, PROTOCOL, session_name(run, at), false)?;
                client.subscribe(topic.to_owned())?;
                client.close()
            })
    };
    std::thread::scope(|scope| {
        let threads = (0..CONCURRENCY).map(|first| scope.spawn(move || make(first)));
        threads.collect::<Vec<_>>().into_iter().try_for_each(joined)
    })
}
