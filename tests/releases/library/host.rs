// SPDX-License-Identifier: Apache-2.0
//! What an embedded broker leaves in its process. Each test runs in a process of its own, since it counts threads.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use corqtt::{Broker, Builder, ErrorKind, Message};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::{PATIENCE, connect, next};

/// Runs `test` in a child process with an empty working directory, and checks that it leaves the process as it was.
fn alone(test: impl FnOnce()) {
    let name = std::thread::current()
        .name()
        .expect("the test's")
        .to_owned();
    if std::env::var_os("IS_ALONE").is_none() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut child = Command::new(std::env::current_exe().expect("the tests"));
        let child = child
            .args(["--exact", &name, "--nocapture"])
            .env("IS_ALONE", "")
            .env("RUST_TEST_THREADS", "2");
        let output = child.current_dir(&directory).output().expect("it runs");
        print!(
            "{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        return assert!(output.status.success());
    }
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: Some(1000),
            ..getrlimit(Resource::Nofile)
        },
    )
    .expect("a lower limit");
    let before = footprint();
    test();
    // the kernel removes a thread a moment after it was joined
    let began = Instant::now();
    while footprint() != before {
        assert!(
            began.elapsed() < PATIENCE / 6,
            "{:?}",
            Vec::from_iter(footprint().symmetric_difference(&before))
        );
        std::thread::yield_now();
    }
    assert_eq!(
        (getrlimit(Resource::Nofile).current, log::max_level()),
        (Some(1000), log::LevelFilter::Off)
    );
}

/// The process's threads, descriptors, and what it does with signals.
fn footprint() -> BTreeSet<String> {
    let entries = |folder| {
        fs::read_dir(folder)
            .expect("/proc")
            .flatten()
            .map(|entry| entry.path())
    };
    let threads = entries("/proc/self/task")
        .map(|path| format!("{path:?} {:?}", fs::read_to_string(path.join("comm")).ok()));
    let descriptors =
        entries("/proc/self/fd").map(|path| format!("{path:?} {:?}", fs::read_link(&path).ok()));
    let status = fs::read_to_string("/proc/thread-self/status").expect("/proc");
    let signals = status.lines().filter(|line| {
        ["SigBlk", "SigIgn", "SigCgt", "Cpus_allowed:"]
            .iter()
            .any(|key| line.starts_with(key))
    });
    threads
        .chain(descriptors)
        .chain(signals.map(Into::into))
        .collect()
}

#[test]
fn an_idle_broker_starts_and_stops_200_times() {
    alone(|| {
        let mut times = Vec::from_iter((0..200).map(|_| {
            let began = Instant::now();
            let broker = Builder::new()
                .set("tcp", "127.0.0.1:0")
                .start()
                .expect("a broker");
            broker.shutdown().expect("drained");
            began.elapsed()
        }));
        times.sort();
        println!(
            "start and stop: median {:?}, longest {:?}",
            times[100], times[199]
        );
        assert_eq!(fs::read_dir(".").expect("its directory").count(), 0);
    });
}

#[test]
fn a_broker_with_many_parts_starts_again_on_its_store() {
    alone(|| {
        fs::write("users.yml", "users: {}").expect("written");
        for way in ["fjall", "redb"] {
            let settings = format!(
                "{{storage-way: {way}, storage-path: {way}, shards: 2, events: {{topics: true}},
                  auth: {{way: 1, datasource: file, conf-path: users.yml}},
                  mqtt: {{tcp: '127.0.0.1:0', ws: '127.0.0.1:0', http: '127.0.0.1:0'}}}}"
            );
            let start = || Builder::from_yaml(&settings).start();
            let broker = start().expect("a broker");
            assert_eq!(
                Vec::from_iter(broker.addresses().map(|(id, _)| id)),
                ["tcp", "ws", "http"]
            );
            assert_eq!(
                start().expect_err("its files are locked").kind(),
                ErrorKind::Start
            );
            broker
                .client()
                .publish(Message::new("kept", way).retained())
                .wait()
                .expect("taken");
            drop(broker);
            let broker = start().expect("a broker");
            assert_eq!(
                next(&mut broker.client().subscribe("kept").wait().expect("granted")).payload,
                way.as_bytes()
            );
        }
    });
}

#[test]
fn the_memory_of_the_host_does_not_count() {
    alone(|| {
        let of_host = std::hint::black_box(vec![1_u8; 200 << 20]);
        let broker = Builder::new()
            .set("mqtt.limits.memory-max", "64MiB")
            .start()
            .expect("a broker");
        let mut heard = broker.client().subscribe("t").wait().expect("granted");
        broker
            .client()
            .publish(Message::new("t", vec![0; 500_000]).retained())
            .wait()
            .expect("taken");
        assert_eq!(next(&mut heard).payload.len(), 500_000);
        drop(of_host);
    });
}

fn post(broker: &Broker, path: &str) {
    let mut socket = TcpStream::connect(broker.address("http").expect("HTTP")).expect("it listens");
    let request = format!(
        "POST {path} HTTP/1.0\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{{}}"
    );
    socket.write_all(request.as_bytes()).expect("sent");
    let mut answer = String::new();
    // the broker may stop before it answers
    drop(socket.read_to_string(&mut answer));
    assert!(
        answer.is_empty() || answer.starts_with("HTTP/1.0 20"),
        "{answer}"
    );
}

#[test]
fn damage_stops_the_broker_and_a_new_start_repairs_it() {
    alone(|| {
        let start = || {
            let builder = Builder::new()
                .set("storage-way", "redb")
                .set("storage-path", "store");
            builder
                .set("tcp", "127.0.0.1:0")
                .set("http", "127.0.0.1:0")
                .set("dashboard.require-login", false)
                .start()
                .expect("a broker")
        };
        let broker = start();
        let mut socket = connect(&broker);
        let is_engine = |path: &Path| {
            path.extension()
                .is_some_and(|extension| extension == "redb")
        };
        let files = fs::read_dir("store")
            .expect("the store")
            .flatten()
            .map(|entry| entry.path());
        files
            .filter(|path| is_engine(path))
            .for_each(|path| fs::remove_file(path).expect("deleted"));
        post(&broker, "/api/v1/scrub");
        let error = broker.stopped().wait_timeout(PATIENCE).expect_err("damage");
        assert_eq!(error.kind(), ErrorKind::Restart, "{error}");
        assert_eq!(socket.read(&mut [0]).unwrap_or(0), 0);
        assert_eq!(broker.shutdown(), Err(error));
        start()
            .client()
            .publish(Message::new("t", "1").retained())
            .wait()
            .expect("taken");
    });
}

/// Ports below the ephemeral range, which no outgoing connection takes while a node is down, and below those of
/// tests/harness/ports.py.
fn free_ports() -> impl Iterator<Item = u16> {
    let first = 10_000 + (std::process::id() % 4000) as u16;
    (first..15_000).filter(|&port| {
        let address = ("127.0.0.1", port);
        TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
    })
}

#[test]
fn a_cluster_runs_in_one_process_and_a_node_starts_again() {
    alone(|| {
        let mut free = free_ports();
        let mut free_port = || free.next().expect("a free port");
        let ports: [_; 3] = std::array::from_fn(|_| (free_port(), free_port()));
        let start = |at: usize| {
            let builder = Builder::new()
                .set("node-name", format!("n{at}"))
                .set("storage-way", "fjall")
                .set("drain-delay", 0)
                .set("raft-bootstrap", at == 0);
            let builder = builder
                .set("gossip-port", ports[at].0)
                .set("peer-port", ports[at].1);
            builder
                .set("members", format!("127.0.0.1:{}", ports[0].0))
                .start()
                .expect("a node")
        };
        let [first, second, third] = [0, 1, 2].map(start);
        let mut heard = second.client().subscribe("t").wait().expect("granted");
        third
            .client()
            .publish(Message::new("t", "1"))
            .wait()
            .expect("taken");
        assert_eq!(next(&mut heard).payload, b"1");
        third.shutdown().expect("drained");
        let third = start(2);
        third
            .client()
            .publish(Message::new("t", "2"))
            .wait()
            .expect("taken");
        assert_eq!(next(&mut heard).payload, b"2");
        for node in [third, second, first] {
            node.shutdown().expect("drained");
        }
    });
}
