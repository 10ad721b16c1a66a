// SPDX-License-Identifier: Apache-2.0
//! Tests of the engines against the shared store suite, and of the restore, the writer and the offline commands.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;
use std::time::Instant;

use corqtt_codec::{Message, MessageId, PacketId, QoS, SubscribeOptions, Version};
use corqtt_platform::logging::FatalError;
use corqtt_port::doubles::Dice;
use corqtt_port::mailbox::{self, Sender};
use corqtt_port::paging::{QueueName, QueueUsage, Read};
use corqtt_port::store::{Answer, Batch, IntentRecord, Op, Ops, Terms, Token};
use corqtt_port::suite::StoreUnderTest;
use corqtt_session::{Change, Delivery};
use corqtt_settings::Secret;
use corqtt_settings::command_line::StoreCommand;
use corqtt_topics::ShardId;

use super::engine::{Each, Reader, Rows, Span, SpanRows};
use super::restore::{EachOp, Replayer, stream_retained};
use super::restore_queues::QueueRestore;
use super::writer::{AnswerSender, ToWriter, Writer};
use super::*;

mod invariants;
#[cfg(feature = "doubles")]
mod orphans;
mod queues;
mod renumbered;

/// The embedded engines.
const WAYS: [StorageWay; 2] = [StorageWay::Redb, StorageWay::Fjall];

/// A temporary directory, removed on drop.
struct Directory(PathBuf);

impl Directory {
    fn new() -> Self {
        use std::sync::atomic::{AtomicU32, Ordering};
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("corqtt-store-{}-{number}", std::process::id());
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).expect("a directory for the test");
        Self(path)
    }

    fn settings(&self, way: StorageWay) -> StorageSettings {
        StorageSettings {
            way,
            path: self.0.clone(),
            sync: StorageSync::Always,
        }
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.0));
    }
}

/// A redis-server for one test, killed on drop.
struct Server {
    process: Child,
    address: String,
    _directory: Directory,
}

impl Server {
    fn start() -> Self {
        Self::start_with(&[])
    }

    fn start_with(more: &[&str]) -> Self {
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            let directory = Directory::new();
            let free = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
            let port = free.local_addr().expect("it has one").port();
            drop(free);
            let process = Command::new("redis-server")
                .args(["--bind", "127.0.0.1", "--save", "", "--dir"])
                .arg(&directory.0)
                .args(["--port", &port.to_string()])
                .args(more)
                .stdout(Stdio::null())
                .spawn()
                .expect("redis-server (Debian package redis-server) is installed");
            let mut server = Self {
                process,
                address: format!("127.0.0.1:{port}"),
                _directory: directory,
            };
            // the server exits if another process has taken the port meanwhile; then try another port
            while server.process.try_wait().expect("a child").is_none() {
                if redis::Redis::open(&server.settings(), "probe").is_ok() {
                    return server;
                }
                assert!(Instant::now() < deadline, "redis-server does not answer");
                std::thread::yield_now();
            }
        }
    }

    fn settings(&self) -> RedisSettings {
        RedisSettings {
            address: Secret::new(self.address.clone()),
            username: None,
            password: None,
            database: 3,
            prefix: "test".to_owned(),
            replicas: 0,
            sentinel: None,
            tls: None,
        }
    }

    fn open(&self, node: &str) -> redis::Redis {
        let mut engine = redis::Redis::open(&self.settings(), node).expect("it answers");
        engine.take_over().expect("it answers");
        engine
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// The previous process's last heartbeat, and the time of the restore (calendar time).
const ALIVE_AT_MS: u64 = 5;
const NOW_MS: u64 = 10;
const HASH_SEED: u64 = 7;

/// A store that is closed and reopened for every restore.
struct Reopened {
    way: StorageWay,
    /// Opens an engine that has no directory: Redis or the simulated disk.
    remote: Option<Box<dyn Fn() -> Box<dyn Engine>>>,
    directory: Directory,
    open: Option<(Box<dyn Engine>, StoreIndex)>,
}

impl Reopened {
    fn new(way: StorageWay) -> Self {
        Self {
            way,
            remote: None,
            directory: Directory::new(),
            open: None,
        }
    }

    fn redis(server: &Arc<Server>, name: impl ToString) -> Self {
        let (server, name) = (server.clone(), name.to_string());
        Self::remote(move || Box::new(server.open(&name)))
    }

    fn remote(open: impl Fn() -> Box<dyn Engine> + 'static) -> Self {
        Self {
            remote: Some(Box::new(open)),
            ..Self::new(StorageWay::Redis)
        }
    }

    fn open(&mut self) -> IdleStore<'_> {
        let (way, path, remote) = (self.way, &self.directory.0, &self.remote);
        let (engine, index) = self.open.get_or_insert_with(|| {
            let engine = match remote {
                Some(open) => open(),
                None => {
                    if !exists(way, path) {
                        create(way, path).expect("it is made");
                    }
                    open_engine(way, path, EngineOptions::default()).expect("it opens")
                }
            };
            let index = StoreIndex::open(&*engine).expect("it can be read");
            (engine, index)
        });
        IdleStore {
            engine: &mut **engine,
            index,
        }
    }

    /// Changes a row without the index's knowledge.
    fn damage(&mut self, row: engine::Row<'_>) {
        let committed = self.open().engine.commit(&mut std::iter::once(row), true);
        committed.expect("a commit");
    }

    fn count(&mut self, table: Table) -> usize {
        rows(self.open().engine, table).len()
    }

    fn commit(&mut self, ops: &Ops) {
        let mut writes = WriteBatch::default();
        let mut idle = self.open();
        let mut edit = idle.index.edit(idle.engine, &mut writes);
        edit.apply_all(ops).expect("it applies");
        idle.commit(writes).expect("a commit");
        idle.index.assert_matches(idle.engine);
    }
}

fn rows(engine: &dyn Engine, table: Table) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut all = Vec::new();
    let mut each = |key: &[u8], value: &[u8]| {
        all.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    };
    engine.scan(table, &[], &mut each).expect("it can be read");
    all
}

/// Asserts that `corqtt store check` finds nothing wrong.
fn assert_sound(engine: &dyn Engine) {
    let mut report = Vec::new();
    let problems = check::check(engine, &[], &mut report).expect("it can be read");
    assert_eq!(problems, 0, "{}", String::from_utf8_lossy(&report));
}

/// A queue's messages that are not in flight, up to the sequence number `upto`, read in pages of `bytes_max`.
fn waiting(
    rows: &dyn Rows,
    queue: &QueueName,
    upto: u64,
    bytes_max: usize,
) -> Vec<(u64, Arc<Message>, Delivery)> {
    let (mut all, mut from) = (Vec::new(), 1);
    while from <= upto {
        let read = Read::new(queue.clone(), from, upto, bytes_max);
        let page = reads::page(rows, &read).expect("it can be read");
        assert!(page.damaged.is_empty(), "{read:?}: {:?}", page.damaged);
        assert!(
            (from..=upto).contains(&page.upto),
            "{read:?}: {}",
            page.upto
        );
        from = page.upto + 1;
        all.extend(page.messages);
    }
    all
}

/// Passes everything but the retained messages to `each`. All queues must be short enough to be loaded.
fn stream(
    idle: &mut IdleStore<'_>,
    now_ms: u64,
    counts: &mut RestoreCounts,
    each: EachOp<'_>,
) -> anyhow::Result<()> {
    let mut queues = QueueRestore::new("test", &PagingLimits::default(), now_ms);
    idle.stream_sessions(&mut queues, counts, each)?;
    for (queue, range, _) in queues.left {
        assert_eq!(range.messages, 0, "{queue:?} is left in the store");
    }
    idle.stream_rest(each)
}

/// Restores the store. Returns the operations in the model's order, which has the retained messages just before the
/// bans.
fn restore_all(
    idle: &mut IdleStore<'_>,
    alive_at_ms: u64,
    now_ms: u64,
    counts: &mut RestoreCounts,
) -> Vec<Op> {
    let (mut ops, mut retained) = (Vec::new(), Vec::new());
    let mut each = |op| {
        ops.push(op);
        Ok(())
    };
    let mut retain = |op| {
        retained.push(op);
        Ok(())
    };
    let sessions = |idle: &mut IdleStore<'_>| {
        idle.remove_expired(alive_at_ms, now_ms, true, counts)?;
        stream(idle, now_ms, counts, &mut each)
    };
    let expired = idle.restore(now_ms, sessions, &mut retain);
    counts.retained = expired.expect("it can be read");
    in_order(ops, retained)
}

fn in_order(mut ops: Vec<Op>, retained: Vec<Op>) -> Vec<Op> {
    let bans = ops.iter().position(|op| matches!(op, Op::Ban { .. }));
    let bans = bans.unwrap_or(ops.len());
    ops.splice(bans..bans, retained);
    ops
}

/// Reads the store like `restore_all`, but on one thread, and at a time when nothing has expired.
fn read_back(idle: &mut IdleStore<'_>) -> Vec<Op> {
    let (mut ops, mut retained) = (Vec::new(), Vec::new());
    let mut each = |op| {
        ops.push(op);
        Ok(())
    };
    stream(idle, 0, &mut RestoreCounts::default(), &mut each).expect("it can be read");
    let mut retain = |op| {
        retained.push(op);
        Ok(())
    };
    let walk = |each: Each<'_>| idle.engine.scan(Table::Retained, &[], each);
    stream_retained(walk, 0, &mut retain).expect("it can be read");
    in_order(ops, retained)
}

impl StoreUnderTest for Reopened {
    fn keep(&mut self, ops: Vec<Op>) {
        self.commit(&ops.into_iter().collect());
    }

    fn restored(&mut self) -> Vec<Op> {
        self.open = None;
        let mut counts = RestoreCounts::default();
        let mut idle = self.open();
        idle.replay_intents(HASH_SEED, Replayer::SingleBroker, &mut counts)
            .expect("it is settled");
        let ops = restore_all(&mut idle, ALIVE_AT_MS, NOW_MS, &mut counts);
        let again = read_back(&mut idle);
        assert_eq!(again, ops, "the store has what the restore gave back");
        assert_eq!(self.count(Table::Intents), 0);
        // among other things, the store has exactly the bodies that entries refer to
        assert_sound(self.open().engine);
        ops
    }
}

#[test]
fn every_store_does_what_the_model_does() {
    for way in WAYS {
        for seed in 1..=12 {
            renumbered::run_suite(&mut Reopened::new(way), seed, 40);
        }
    }
    let server = Arc::new(Server::start());
    for seed in 1..=12 {
        renumbered::run_suite(&mut Reopened::redis(&server, seed), seed, 40);
    }
}

#[test]
fn redis_does_a_commit_once_and_for_its_last_writer_only() {
    let server = Arc::new(Server::start());
    let mut engine = server.open("node");
    let add = |engine: &mut redis::Redis, value: &[u8]| {
        let row: engine::Row<'_> = (Table::Bans, b"key", Some(value));
        engine.commit(&mut [row].into_iter(), true)
    };
    add(&mut engine, b"1").expect("a commit");
    let bytes = engine.used_bytes();
    assert_eq!(bytes, 4);
    engine.lose_answers(1);
    assert!(matches!(
        add(&mut engine, b"2"),
        Err(EngineError::Unreachable(_))
    ));
    engine.ready().expect("it is there");
    // Redis has already applied this commit number, so it ignores the new value
    add(&mut engine, b"2").expect("a repeat");
    let value = |engine: &redis::Redis| engine.get(Table::Bans, b"key").expect("it answers");
    assert_eq!(value(&engine), Some(b"1".into()));
    add(&mut engine, b"333").expect("a commit");
    assert_eq!(
        (value(&engine), engine.used_bytes()),
        (Some(b"333".into()), 6)
    );
    // an old commit that arrives late, over an abandoned connection
    engine.lose_answers(2);
    engine.ready().expect("it is there");
    add(&mut engine, b"late").expect("it is over");
    assert_eq!(value(&engine), Some(b"333".into()));
    add(&mut engine, b"late").expect("it is over");
    add(&mut engine, b"333").expect("a commit");

    let mut next = server.open("node");
    add(&mut next, b"4").expect("the last one writes");
    match add(&mut engine, b"5") {
        Err(EngineError::Broken(why)) => assert!(why.contains("taken over test:node"), "{why}"),
        other => panic!("{other:?}"),
    }
    assert_eq!(value(&next), Some(b"4".into()));
    // a row with an empty value, as a ban has, counts its key once
    for _ in 0..2 {
        add(&mut next, b"").expect("a commit");
        assert_eq!(next.used_bytes(), 3);
    }
    let gone: engine::Row<'_> = (Table::Bans, b"key", None);
    next.commit(&mut [gone].into_iter(), true)
        .expect("a commit");
    assert_eq!((value(&next), next.used_bytes()), (None, 0));
    assert_eq!(rows(&next, Table::Bans), []);
    // another node's store is untouched
    assert_eq!(rows(&server.open("other"), Table::Bans), []);
}

#[test]
fn a_broker_that_cannot_use_a_redis_does_not_end_the_one_that_does() {
    let server = Server::start();
    let directory = Directory::new();
    let (storage, settings) = (directory.settings(StorageWay::Redis), server.settings());
    let location = Location {
        storage: &storage,
        redis: Some((&settings, "node")),
        node: None,
    };
    let opened = open(location, 0).expect("it opens");
    let mut first = opened.expect("a store");
    let mut set_format = |format: u64| {
        let value = format.to_be_bytes();
        let row: engine::Row<'_> = (Table::Meta, FORMAT, Some(&value));
        first.engine.commit(&mut [row].into_iter(), true)
    };
    set_format(rows::FORMAT + 1).expect("a commit");
    let error = open(location, 0).expect_err("it is refused").to_string();
    assert!(error.contains("has format"), "{error}");
    set_format(rows::FORMAT).expect("it goes on");
    open(location, 0).expect("it takes over");
    assert!(matches!(set_format(0), Err(EngineError::Broken(_))));
}

/// Scripts that copy all of a node's keys, and that roll the keys back to those copies.
const SNAPSHOT: &str = r"
for _, key in ipairs(redis.call('KEYS', 'test:node:*')) do redis.call('COPY', key, 'old:' .. key) end
";
const COME_BACK: &str = r"
for _, key in ipairs(redis.call('KEYS', 'test:node:*')) do redis.call('DEL', key) end
for _, key in ipairs(redis.call('KEYS', 'old:*')) do redis.call('COPY', key, string.sub(key, 5)) end
";

#[test]
fn a_reader_replaces_a_connection_that_redis_has_closed() {
    let server = Arc::new(Server::start());
    let mut reader = server.open("node").reader().expect("a reader");
    reader.ready().expect("it is there");
    let client = ::redis::Client::open(format!("redis://{}", server.address));
    let mut link = client
        .and_then(|client| client.get_connection())
        .expect("it is there");
    let mut kill = ::redis::cmd("CLIENT");
    let closed: u64 = kill
        .arg(&["KILL", "TYPE", "normal"])
        .query(&mut link)
        .expect("it answers");
    assert!(closed > 0);
    reader.ready().expect("it connects again");
}

#[test]
fn redis_is_given_again_what_it_had_answered_and_lost() {
    let server = Arc::new(Server::start());
    let mut engine = server.open("node");
    let set = |engine: &mut redis::Redis, key: &[u8], value: Option<&[u8]>| {
        let row: engine::Row<'_> = (Table::Bans, key, value);
        engine.commit(&mut [row].into_iter(), true)
    };
    let address = format!("redis://{}/3", server.address);
    let client = ::redis::Client::open(address).expect("an address");
    let mut link = client.get_connection().expect("it is there");
    let mut run = |script: &str| {
        let mut eval = ::redis::cmd("EVAL");
        eval.arg(script).arg(0);
        eval.query::<()>(&mut link).expect("it answers");
    };
    for key in [b"goes", b"stay"] {
        set(&mut engine, key, Some(b"before")).expect("a commit");
    }
    run(SNAPSHOT);
    set(&mut engine, b"goes", None).expect("a commit");
    set(&mut engine, b"new", Some(b"after")).expect("a commit");
    let (expected, used_bytes) = (rows(&engine, Table::Bans), engine.used_bytes());
    assert_eq!(expected.len(), 2);
    run(COME_BACK);
    engine.lose_answers(0);
    assert!(engine.ready().expect("it is there"));
    assert_eq!(rows(&engine, Table::Bans), expected);
    // Redis loses commits while the connection stays open, as behind a proxy: the next commit notices
    run(COME_BACK);
    let again = |engine: &mut redis::Redis| set(engine, b"new", Some(b"after"));
    assert!(matches!(
        again(&mut engine),
        Err(EngineError::Unreachable(_))
    ));
    assert!(engine.ready().expect("it is there"));
    again(&mut engine).expect("a commit");
    assert!(!engine.ready().expect("it is there"));
    assert_eq!(rows(&engine, Table::Bans), expected);
    assert_eq!(engine.used_bytes(), used_bytes);
    // a commit that is larger than the replay buffer
    let large = vec![b'x'; 65 << 20];
    set(&mut engine, b"large", Some(&large)).expect("a commit");
    for script in [COME_BACK, "redis.call('FLUSHDB')"] {
        run(script);
        engine.lose_answers(0);
        match engine.ready() {
            Err(EngineError::Broken(why)) => assert!(why.contains("came back without"), "{why}"),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_cursor_gives_each_client_its_own_rows_across_pages() {
    let mut store = Reopened::new(StorageWay::Fjall);
    let engine = store.open().engine;
    let clients = ["a", "a!", "ab", "b", "c"];
    let keys = clients.map(|id| {
        (0..3)
            .map(|rest| rows::client_key(id, &[rest]))
            .collect::<Vec<_>>()
    });
    let value = vec![7; 40 << 10];
    let mut all = keys
        .iter()
        .flatten()
        .map(|key| (Table::Received, &key[..], Some(&value[..])));
    engine.commit(&mut all, true).expect("a commit");
    let mut cursor = cursor::Cursor::new(Table::Received);
    // nobody asks for the rows of `b`
    for (client_id, count) in [
        ("A", 0),
        ("a", 3),
        ("a!", 3),
        ("aa", 0),
        ("ab", 3),
        ("c", 3),
        ("d", 0),
    ] {
        let mut rests = Vec::new();
        let each = |rest: &[u8], found: &[u8]| {
            assert_eq!(found, value);
            rests.extend_from_slice(rest);
            Ok(())
        };
        cursor
            .read(&*engine, client_id, each)
            .expect("it can be read");
        assert_eq!(rests, Vec::from_iter(0..count), "{client_id}");
    }
}

#[test]
fn rows_of_a_client_are_found_whatever_was_deleted_behind_them() {
    const DELETED: u32 = 100_000;
    let mut store = Reopened::new(StorageWay::Fjall);
    let engine = store.open().engine;
    let key = |at: u32| [b"b".as_slice(), &at.to_be_bytes()].concat();
    let keys: Vec<Vec<u8>> = (0..DELETED).map(key).collect();
    for value in [Some(b"".as_slice()), None] {
        let mut rows = keys.iter().map(|key| (Table::Received, &**key, value));
        engine.commit(&mut rows, true).expect("a commit");
    }
    let row = (Table::Received, b"a1".as_slice(), Some(b"".as_slice()));
    engine
        .commit(&mut std::iter::once(row), true)
        .expect("a commit");
    let begun = Instant::now();
    for _ in 0..2_000 {
        let mut found = Vec::new();
        engine
            .scan_prefix(Table::Received, b"a", &mut |key, _| {
                found.push(key.to_vec());
                ControlFlow::Continue(())
            })
            .expect("it can be read");
        assert_eq!(found, [b"a1"]);
    }
    // stepping over the deleted rows would take some milliseconds per scan
    assert!(
        begun.elapsed() < Duration::from_secs(2),
        "{:?}",
        begun.elapsed()
    );
}

#[test]
fn redis_is_read_in_pages_in_the_order_of_keys() {
    let server = Arc::new(Server::start());
    let mut engine = server.open("node");
    let key = |at: u32| [b"key \xff".as_slice(), &at.to_be_bytes()].concat();
    let large = vec![b'x'; 100_000];
    let all: Vec<(Vec<u8>, &[u8])> = (0..3_000)
        .map(|at| {
            (
                key(at),
                if at % 100 == 0 {
                    large.as_slice()
                } else {
                    b"small"
                },
            )
        })
        .collect();
    let mut set = all
        .iter()
        .rev()
        .map(|(key, value)| (Table::Retained, &**key, Some(*value)));
    engine.commit(&mut set, true).expect("a commit");
    let found = rows(&engine, Table::Retained);
    assert!(
        found
            .iter()
            .map(|(key, value)| (key, &**value))
            .eq(all.iter().map(|(key, value)| (key, *value)))
    );
    let mut some = Vec::new();
    engine
        .scan(Table::Retained, &key(1_234), &mut |key, _| {
            some.push(key.to_vec());
            if some.len() == 2_000 - 234 {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })
        .expect("it can be read");
    assert!(some.into_iter().eq((1_234..3_000).map(key)));
    let wanted = vec![
        (Table::Retained, key(7)),
        (Table::Retained, b"none".to_vec()),
    ];
    engine.fetch(&mut wanted.into_iter()).expect("it answers");
    assert_eq!(
        engine.get(Table::Retained, &key(7)).expect("it is known"),
        Some(b"small".into())
    );
    assert_eq!(
        engine.get(Table::Retained, b"none").expect("it is known"),
        None
    );
    assert_eq!(
        engine.get(Table::Retained, &key(8)).expect("it answers"),
        Some(b"small".into())
    );
}

fn message(topic: &str, expires_at_ms: Option<u64>) -> Arc<Message> {
    Arc::new(Message {
        topic: topic.into(),
        qos: QoS::ExactlyOnce,
        retain: false,
        properties: Box::default(),
        expires_at_ms,
        payload: "payload".into(),
    })
}

/// A message that is stored as a body, even for a single queue.
fn large_message(topic: &str) -> Arc<Message> {
    Arc::new(Message {
        payload: vec![b'x'; 5_000].into(),
        ..(*message(topic, None)).clone()
    })
}

fn session(client_id: &str, expiry_secs: u32) -> Op {
    Op::Session {
        client_id: client_id.into(),
        terms: Terms {
            username: None,
            version: Version::V5,
            expiry_secs,
        },
        fresh: true,
    }
}

fn id(number: u64) -> MessageId {
    MessageId {
        start: 0,
        number,
        shard: 0,
    }
}

fn enqueued(client_id: &str, seq: u64, message: Arc<Message>, packet_id: Option<u16>) -> Op {
    Op::Changed {
        client_id: client_id.into(),
        change: Change::Enqueued {
            seq,
            id: id(seq),
            message,
            delivery: Delivery {
                qos: QoS::AtLeastOnce,
                retain: false,
                ids: None,
                group: None,
            },
            packet_id: packet_id.and_then(PacketId::new),
        },
    }
}

/// An intent record for a node with a single shard.
fn intent(number: u64) -> IntentRecord {
    IntentRecord {
        id: id(number),
        message: message("a/b", None),
        publisher: 0,
        shards: 1,
        plain: 1,
        of: 1,
        groups: Vec::new(),
        retained: None,
        index: 0,
        only: None,
    }
}

fn subscribed(client_id: &str, filter: &str) -> Op {
    Op::Subscribed {
        client_id: client_id.into(),
        filter: filter.into(),
        options: SubscribeOptions {
            qos: QoS::ExactlyOnce,
            no_local: false,
            retain_as_published: false,
            retain_handling: corqtt_codec::RetainHandling::Send,
        },
        subscription_id: 0,
    }
}

fn messages_of(ops: &[Op], client: &str) -> Vec<(u64, String)> {
    ops.iter()
        .filter_map(|op| match op {
            Op::Changed {
                client_id,
                change: Change::Enqueued { seq, message, .. },
            } if **client_id == *client => Some((*seq, message.topic.to_string())),
            _ => None,
        })
        .collect()
}

#[test]
fn an_expired_session_is_given_back_with_what_others_of_its_group_are_to_get() {
    for way in WAYS {
        let mut store = Reopened::new(way);
        let mut shared = enqueued("member", 1, message("t", None), None);
        if let Op::Changed {
            change: Change::Enqueued { delivery, .. },
            ..
        } = &mut shared
        {
            delivery.group = Some("$share/g/t".into());
        }
        store.keep(vec![
            session("member", 10),
            shared,
            session("alone", 10),
            enqueued("alone", 1, message("t", None), None),
        ]);
        let mut counts = RestoreCounts::default();
        let mut idle = store.open();
        idle.remove_expired(1_000, 60_000, true, &mut counts)
            .expect("it is cleared");
        assert_eq!(counts.sessions, 1, "{way}");
        let ops = store.restored();
        assert_eq!(messages_of(&ops, "member"), [(1, "t".to_owned())]);
        assert_eq!(messages_of(&ops, "alone"), []);
    }
}

#[test]
fn what_expired_meanwhile_is_gone() {
    for way in WAYS {
        let mut store = Reopened::new(way);
        let left = |client_id: &str, at_ms| Op::Left {
            client_id: client_id.into(),
            at_ms,
        };
        let retained = |topic: &str, expires_at_ms| Op::Retained {
            message: message(topic, expires_at_ms),
            stamp: corqtt_topics::Stamp { time: 1, origin: 0 },
        };
        store.keep(vec![
            session("over", 10),
            left("over", 1_000),
            session("there", 100),
            left("there", 1_000),
            enqueued("there", 1, message("expired", Some(15_000)), None),
            enqueued("there", 2, message("begun", Some(15_000)), Some(1)),
            enqueued("there", 3, message("lasts", Some(90_000)), None),
            // an expired session with a will is restored, so that its shard publishes the will
            session("with will", 10),
            Op::Will {
                client_id: "with will".into(),
                will: Some(corqtt_port::store::Will {
                    message: message("will", None),
                    delay_secs: 0,
                    expiry_secs: None,
                    name: 0,
                }),
            },
            left("with will", 1_000),
            session("connected", 60),
            session("for ever", u32::MAX),
            left("for ever", 0),
            retained("gone", Some(19_999)),
            retained("stays", None),
        ]);
        let mut counts = RestoreCounts::default();
        let ops = restore_all(&mut store.open(), 10_000, 20_000, &mut counts);
        let expected = RestoreCounts {
            sessions: 1,
            messages: 1,
            lost: 0,
            retained: 1,
            settled: 0,
        };
        assert_eq!(counts, expected);
        assert_eq!(read_back(&mut store.open()), ops);
        let names: Vec<_> = ops
            .iter()
            .filter_map(|op| match op {
                Op::Session { client_id, .. } => Some(&**client_id),
                Op::Retained { message, .. } => Some(&*message.topic),
                _ => None,
            })
            .collect();
        assert_eq!(
            names,
            ["connected", "for ever", "there", "with will", "stays"]
        );
        let expected = [(2, "begun".to_owned()), (3, "lasts".to_owned())];
        assert_eq!(messages_of(&ops, "there"), expected);
        // the time of the disconnection is stored, so that a later start does not restart the expiry
        let left_at_ms = ops.iter().find_map(|op| match op {
            Op::Left { client_id, at_ms } if **client_id == *"connected" => Some(*at_ms),
            _ => None,
        });
        assert_eq!(left_at_ms, Some(10_000));
        let mut idle = store.open();
        idle.remove_expired(60_000, 70_000, true, &mut counts)
            .expect("it can be read");
        assert_eq!(counts.sessions, 2);
    }
}

#[test]
fn an_entry_whose_message_is_lost_does_not_keep_the_others() {
    for way in WAYS {
        let mut store = Reopened::new(way);
        store.keep(vec![
            session("client", u32::MAX),
            enqueued("client", 1, large_message("lost"), None),
            enqueued("client", 2, large_message("there"), None),
        ]);
        store.damage((Table::Bodies, &id(1).to_bytes(), None));
        let ops = store.restored();
        assert_eq!(messages_of(&ops, "client"), [(2, "there".to_owned())]);
        assert_eq!(store.open().index.queues.messages, 1);
        assert_eq!(store.count(Table::References), 1);
    }
}

#[test]
fn what_a_shard_was_owed_goes_to_its_sessions_and_nobody_elses() {
    for way in WAYS {
        let mut store = Reopened::new(way);
        let hasher = corqtt_shards::NameHasher::new(HASH_SEED);
        let shard_of = |name: &str| (hasher.hash(name) % 2) as u8;
        let names: Vec<String> = (0..16).map(|n| format!("c{n}")).collect();
        let mut ops = vec![session("publisher", u32::MAX)];
        for name in &names {
            ops.push(session(name, u32::MAX));
            ops.push(subscribed(name, "a/+"));
            ops.push(subscribed(name, "$share/g/a/b"));
            ops.push(enqueued(name, 4, message("before", None), None));
        }
        let client_id: Arc<str> = "publisher".into();
        let packet_id = PacketId::new(9).expect("not 0");
        ops.push(Op::Changed {
            client_id: client_id.clone(),
            change: Change::Received { packet_id },
        });
        ops.push(Op::Owed {
            publisher: Some((client_id, packet_id)),
            owed: Box::new(IntentRecord {
                shards: 0b11,
                plain: 0b11,
                of: 2,
                groups: vec![("$share/g/a/b".into(), ShardId(1))],
                ..intent(99)
            }),
        });
        // the first shard has received the message
        ops.push(Op::Settled {
            id: id(99),
            shard: ShardId(0),
        });
        store.keep(ops);
        let mut counts = RestoreCounts::default();
        let mut idle = store.open();
        idle.replay_intents(HASH_SEED, Replayer::SingleBroker, &mut counts)
            .expect("it is settled");
        let ops = store.restored();
        let mut copies = 0;
        for name in &names {
            let messages = messages_of(&ops, name);
            assert_eq!(messages[0], (4, "before".to_owned()));
            if shard_of(name) == 0 {
                assert_eq!(messages.len(), 1, "{name}");
            } else {
                assert_eq!(messages[1], (5, "a/b".to_owned()), "{name}");
                copies += messages.len() - 2;
            }
        }
        assert_eq!(copies, 1, "one member of the group");
        let is_received = |op: &&Op| matches!(op, Op::Changed { client_id, change: Change::Received { .. } } if **client_id == *"publisher");
        assert_eq!(ops.iter().filter(is_received).count(), 1);
        // a second restore delivers nothing more
        let again = store.restored();
        assert_eq!(again, ops);
    }
}

#[test]
fn a_will_between_shards_is_not_queued_until_it_is_known_not_to_be_superseded() {
    let will = |number| intent(number).with_will_id(Some(number));
    let mut store = Reopened::new(StorageWay::Redb);
    let mut ops = vec![session("c", u32::MAX), subscribed("c", "a/b")];
    ops.extend([7, 8].map(|number| Op::Owed {
        publisher: None,
        owed: Box::new(will(number)),
    }));
    store.keep(ops);
    let mut counts = RestoreCounts::default();
    let node = Replayer::Node { shards: 1 };
    let left = store.open().replay_intents(HASH_SEED, node, &mut counts);
    assert_eq!(left.expect("a replay"), [will(7), will(8)]);
    assert_eq!(store.count(Table::Intents), 2);

    assert_eq!(store.open().drop_wills(&|id| id == 7).expect("a scan"), 1);
    assert_eq!(messages_of(&store.restored(), "c").len(), 1);
}

#[test]
fn a_shared_message_for_a_shard_without_members_goes_to_another_one() {
    let mut store = Reopened::new(StorageWay::Redb);
    let hasher = corqtt_shards::NameHasher::new(HASH_SEED);
    let mut names = (0..).map(|n| format!("c{n}"));
    let member = names.find(|name| hasher.hash(name).is_multiple_of(2));
    let member = member.expect("one of them");
    let owed = IntentRecord {
        shards: 0b10,
        plain: 0,
        of: 2,
        groups: vec![("$share/g/a/b".into(), ShardId(1))],
        ..intent(99)
    };
    store.keep(vec![
        session(&member, u32::MAX),
        subscribed(&member, "$share/g/a/b"),
        Op::Owed {
            publisher: None,
            owed: Box::new(owed),
        },
    ]);
    let mut counts = RestoreCounts::default();
    let settled = store
        .open()
        .replay_intents(HASH_SEED, Replayer::SingleBroker, &mut counts);
    settled.expect("it is settled");
    let messages = messages_of(&store.restored(), &member);
    assert_eq!(messages, [(1, "a/b".to_owned())]);
}

#[test]
fn a_node_keeps_the_intent_record_for_a_group_whose_members_have_moved_away() {
    let group = |name: &str, shard| (format!("$share/{name}/a/b").into(), ShardId(shard));
    let owed = IntentRecord {
        shards: 0b010,
        plain: 0,
        of: 3,
        groups: vec![group("here", 1), group("moved", 1), group("served", 2)],
        ..intent(99)
    };
    let rest = IntentRecord {
        shards: 1,
        groups: vec![group("moved", 0)],
        ..owed.clone()
    };
    let mut store = Reopened::new(StorageWay::Redb);
    store.keep(vec![
        session("c", u32::MAX),
        subscribed("c", "$share/here/a/b"),
        Op::Owed {
            publisher: None,
            owed: Box::new(owed),
        },
    ]);
    let mut replay = |replayer| {
        let left = store
            .open()
            .replay_intents(HASH_SEED, replayer, &mut RestoreCounts::default());
        left.expect("a replay")
    };
    // the second start follows a crash before a shard has passed the message on
    for shards in [3, 1] {
        assert_eq!(
            replay(Replayer::Node { shards }),
            std::slice::from_ref(&rest)
        );
    }
    assert_eq!(replay(Replayer::SingleBroker), []);
    assert_eq!(store.count(Table::Intents), 0);
    assert_eq!(messages_of(&store.restored(), "c").len(), 1);
}

#[test]
fn who_has_a_message_already_is_not_owed_it() {
    // [MQTT-4.3.3-2] another session of the shard refused the message, and the process ended before the publisher's ack
    for way in WAYS {
        let mut store = Reopened::new(way);
        store.keep(vec![
            session("has", u32::MAX),
            subscribed("has", "a/b"),
            enqueued("has", 99, message("a/b", None), None),
            session("refused", u32::MAX),
            subscribed("refused", "a/b"),
            Op::Owed {
                publisher: None,
                owed: Box::new(intent(99)),
            },
        ]);
        let ops = store.restored();
        for (client, seq) in [("has", 99), ("refused", 1)] {
            let expected = [(seq, "a/b".to_owned())];
            assert_eq!(messages_of(&ops, client), expected, "{way}");
        }
    }
}

/// [MQTT-3.3.1-10] [MQTT5-3.3.1-6] The intent record may reach the store before the removal or after it.
#[test]
fn a_message_that_was_cleared_is_not_retained_again_by_its_record() {
    let at = |time| corqtt_topics::Stamp { time, origin: 0 };
    for way in WAYS {
        for is_late in [false, true] {
            let mut store = Reopened::new(way);
            let record = Op::Owed {
                publisher: None,
                owed: Box::new(IntentRecord {
                    retained: Some(at(1)),
                    ..intent(99)
                }),
            };
            let removal = Op::Retained {
                message: Arc::new(Message {
                    payload: bytes::Bytes::new(),
                    ..(*message("a/b", None)).clone()
                }),
                stamp: at(2),
            };
            let mut ops = [record, removal];
            if is_late {
                ops.reverse();
            }
            for op in ops {
                store.keep(vec![op]);
            }
            assert_eq!(store.restored(), [], "{way}, {is_late}");
        }
    }
}

#[test]
fn a_store_that_another_process_has_is_refused_with_its_name() {
    let directory = Directory::new();
    let settings = directory.settings(StorageWay::Redb);
    let opened = open(&settings, 0).expect("it opens").expect("a store");
    let error = open(&settings, 0).expect_err("it is in use").to_string();
    let pid = format!("process {}", std::process::id());
    assert!(
        error.contains(&pid) && error.contains("--storage-path"),
        "{error}"
    );
    drop(opened);
    open(&settings, 0).expect("it is free");
}

#[test]
fn a_store_whose_file_was_emptied_is_not_taken_for_a_new_one() {
    let directory = Directory::new();
    let settings = directory.settings(StorageWay::Redb);
    drop(open(&settings, 0).expect("it opens"));
    let file = directory.0.join(redb::FILE);
    std::fs::write(&file, "").expect("it is emptied");
    drop(open(&settings, 0).expect("it is repaired"));
    let found = std::fs::read_to_string(directory.0.join("damage.json")).expect("a finding");
    assert!(found.contains("corqtt.redb is damaged"), "{found}");
    assert!(!found.contains("nothing is lost"), "{found}");
}

#[test]
fn starts_are_counted_and_the_seed_stays() {
    for way in WAYS {
        let directory = Directory::new();
        let settings = directory.settings(way);
        let mut seeds = Vec::new();
        for start in 0..3 {
            let opened = open(&settings, 0).expect("it opens").expect("a store");
            assert_eq!(opened.start, start);
            seeds.push(opened.hash_seed);
        }
        assert!(seeds.iter().all(|seed| *seed == seeds[0]));
    }
}

#[test]
fn a_store_of_another_format_opens_or_says_what_to_do() {
    let directory = Directory::new();
    let settings = directory.settings(StorageWay::Redb);
    drop(open(&settings, 0).expect("it opens"));
    let set = |table, key: &[u8], value: &[u8]| {
        let opened = open_engine(StorageWay::Redb, &directory.0, EngineOptions::default());
        let mut engine = opened.expect("it opens");
        let mut rows = [(table, key, Some(value))].into_iter();
        engine.commit(&mut rows, true).expect("a commit");
    };
    let refused = |wanted: &str| {
        let error = open(&settings, 0).expect_err("it is refused").to_string();
        assert!(error.contains(wanted), "{error}");
    };
    for format in [rows::PREVIOUS_FORMAT, rows::OLDEST_FORMAT] {
        set(Table::Meta, FORMAT, &format.to_be_bytes());
        drop(open(&settings, 0).expect("a former one whose broker was stopped"));
    }
    set(Table::Meta, FORMAT, &rows::OLDEST_FORMAT.to_be_bytes());
    set(Table::Intents, b"of", b"the former format");
    refused("stop it (SIGTERM)");
    let later = rows::FORMAT + 1;
    set(Table::Meta, FORMAT, &later.to_be_bytes());
    refused(&format!("format {later}"));
}

/// A running store thread for two shards, with their answers and restored operations.
struct Running {
    store_thread: StoreThread,
    answers: Vec<mailbox::Receiver<Answer>>,
    restored: Vec<mpsc::Receiver<Vec<Op>>>,
}

fn run(settings: &StorageSettings, bytes_max: u64) -> Running {
    let opened = open(settings, bytes_max)
        .expect("it opens")
        .expect("a store");
    let (to, restored) = channels(2);
    let mut answers = Vec::new();
    let mut answer_senders: Vec<AnswerSender> = Vec::new();
    for _ in 0..2 {
        let (sender, receiver) = mailbox::blocking();
        answer_senders.push(Box::new(move |answer| sender.push(answer)));
        answers.push(receiver);
    }
    let store_thread = opened
        .start(to, |name| name.len(), answer_senders, Arc::default())
        .expect("a thread");
    Running {
        store_thread,
        answers,
        restored,
    }
}

fn next(from: &mailbox::Receiver<Answer>) -> Vec<Answer> {
    let mut all = Vec::new();
    from.wait(&mut all, Some(Duration::from_secs(10)));
    all
}

#[test]
fn each_shard_is_answered_and_gets_its_own_back() {
    for way in WAYS {
        let directory = Directory::new();
        for sync in [
            StorageSync::Always,
            StorageSync::Every(Duration::from_millis(1)),
            StorageSync::Never,
        ] {
            let settings = StorageSettings {
                sync,
                ..directory.settings(way)
            };
            let running = run(&settings, 0);
            for shard in 0..2 {
                let name = ["aa", "a"][usize::from(shard)];
                let ops = vec![
                    session(name, u32::MAX),
                    enqueued(name, 1, message("topic", None), None),
                ];
                let token = Token(1);
                let mut store = running.store_thread.store(shard);
                assert!(store.records());
                assert_eq!(
                    store.put(Batch {
                        token,
                        ops: ops.into_iter().collect(),
                    }),
                    None
                );
                let answers = next(&running.answers[usize::from(shard)]);
                assert_eq!(answers, [Answer::Kept(token)]);
            }
            running.store_thread.stop();
            let running = run(&settings, 0);
            for (shard, restored) in running.restored.iter().enumerate() {
                let ops: Vec<Op> = restored.iter().flatten().collect();
                let name = ["aa", "a"][shard];
                assert!(matches!(&ops[0], Op::Session { client_id, .. } if **client_id == *name));
                assert_eq!(messages_of(&ops, name), [(1, "topic".to_owned())]);
            }
            running.store_thread.stop();
        }
    }
}

#[test]
fn what_the_node_has_counted_is_there_at_the_next_start() {
    for way in WAYS {
        let directory = Directory::new();
        let settings = directory.settings(way);
        let counted = [9, 8, 7, 6, 5, 4, 3, 2, 1];
        let running = run(&settings, 0);
        assert_eq!(running.store_thread.counters().values(), [0; 9]);
        // only the counters change in this run
        running.store_thread.counters().set(counted);
        running.store_thread.stop();
        let running = run(&settings, 0);
        assert_eq!(running.store_thread.counters().values(), counted);
        running.store_thread.stop();
    }
}

#[test]
fn a_store_above_its_limit_says_so_and_when_it_is_not() {
    let directory = Directory::new();
    let running = run(&directory.settings(StorageWay::Redb), 1);
    let mut store = running.store_thread.store(0);
    let ops = vec![session("client", u32::MAX)];
    store.put(Batch {
        token: Token(1),
        ops: ops.into_iter().collect(),
    });
    let mut answers = next(&running.answers[0]);
    while answers.len() < 2 {
        answers.extend(next(&running.answers[0]));
    }
    assert_eq!(answers, [Answer::Kept(Token(1)), Answer::Full(true)]);
    assert_eq!(next(&running.answers[1]), [Answer::Full(true)]);
    running.store_thread.stop();
}

/// The contents of every file below `directory`, by relative path.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    let mut left = vec![directory.to_owned()];
    while let Some(path) = left.pop() {
        for entry in std::fs::read_dir(&path).expect("a directory") {
            let path = entry.expect("a file").path();
            if path.is_dir() {
                left.push(path);
            } else {
                let name = path.strip_prefix(directory).expect("it is below");
                all.insert(name.to_owned(), std::fs::read(&path).expect("a file"));
            }
        }
    }
    all
}

/// A file after a power cut while `after` was written over `before`: each sector is old or new, at random.
fn torn(before: &[u8], after: &[u8], dice: &mut Dice) -> Vec<u8> {
    const SECTOR_BYTES: usize = 512;
    let mut torn = after.to_vec();
    for (number, sector) in torn.chunks_mut(SECTOR_BYTES).enumerate() {
        if dice.roll() >> 32 & 1 == 0 {
            let from = number * SECTOR_BYTES;
            for (at, byte) in (from..).zip(sector) {
                *byte = before.get(at).copied().unwrap_or(0);
            }
        }
    }
    torn
}

#[test]
fn a_commit_that_the_power_cut_tore_is_whole_or_none() {
    for way in WAYS {
        let mut store = Reopened::new(way);
        let one = |n: u64| {
            let topic = format!("{n}/{}", "x".repeat(600));
            enqueued("client", n, message(&topic, None), None)
        };
        store.keep(vec![session("client", u32::MAX)]);
        store.keep((1..40).map(one).collect());
        let before = files(&store.directory.0);
        store.keep((40..60).map(one).collect());
        let after = files(&store.directory.0);
        drop(store);
        let mut seen = BTreeSet::new();
        for seed in 1..=30 {
            let mut dice = Dice::new(seed);
            let mut again = Reopened::new(way);
            for (name, new) in &after {
                let path = again.directory.0.join(name);
                std::fs::create_dir_all(path.parent().expect("it has one")).expect("a directory");
                let old = before.get(name).map_or(&[][..], Vec::as_slice);
                // the mark is written only after the sync that the power cut has interrupted
                let new = if name.ends_with("SYNCED") { old } else { new };
                std::fs::write(path, torn(old, new, &mut dice)).expect("a file");
            }
            let ops = again.restored();
            seen.insert(messages_of(&ops, "client").len());
        }
        let possible: BTreeSet<usize> = [39, 59].into();
        assert!(seen.is_subset(&possible), "{way}: {seen:?}");
    }
}

/// An engine in memory whose failures the test controls.
#[derive(Clone, Default)]
pub(crate) struct FakeEngine(Arc<(Mutex<EngineState>, Condvar)>);

#[derive(Default)]
struct EngineState {
    tables: BTreeMap<(Table, Vec<u8>), Vec<u8>>,
    /// For each successful commit, the number of rows outside the meta table, and its `durable` flag.
    commits: Vec<(usize, bool)>,
    syncs: usize,
    always_syncs: bool,
    /// Commits block while this is set.
    holds: bool,
    /// Commits attempted while the engine was open, including those that failed.
    begun: usize,
    /// Calls of `ready` while the engine was unreachable.
    tries: usize,
    /// With `is_full` no row can be added outside the meta table. With `is_stuck` every commit fails.
    is_full: bool,
    is_stuck: bool,
    /// The next commit writes its rows, and then finds the disk full.
    fails_sync: bool,
    /// The reserve file. If it is set, a full disk has room again once the file is gone.
    reserve: Option<PathBuf>,
    is_broken: bool,
    is_unreachable: bool,
    fails_reclaim: bool,
    /// The next call of `reclaim_space` takes it away.
    has_garbage: bool,
    is_closed: bool,
    used_bytes: u64,
    /// Calls of `probe_space` and of `used_bytes`.
    space_probes: usize,
    size_queries: usize,
}

impl EngineState {
    fn has_room(&self) -> bool {
        !self.is_full || self.reserve.as_ref().is_some_and(|file| !file.exists())
    }
}

impl FakeEngine {
    fn with_state(&self, change: impl FnOnce(&mut EngineState)) {
        change(&mut self.0.0.lock().expect("no panic"));
        self.0.1.notify_all();
    }

    pub(crate) fn fail_next_reclaim(&self) {
        self.with_state(|state| state.fails_reclaim = true);
    }

    /// Polls the engine's state until `look` returns a value.
    fn wait_for<T>(&self, look: impl Fn(&EngineState) -> Option<T>) -> T {
        let deadline = Instant::now() + Duration::from_secs(10);
        loop {
            if let Some(found) = look(&self.0.0.lock().expect("no panic")) {
                return found;
            }
            assert!(Instant::now() < deadline, "it did not come to that");
            std::thread::yield_now();
        }
    }

    fn open(&self) -> engine::Result<std::sync::MutexGuard<'_, EngineState>> {
        let state = self.0.0.lock().expect("no panic");
        if state.is_closed {
            return Err(EngineError::Broken("it is closed".to_owned()));
        }
        Ok(state)
    }
}

impl Rows for FakeEngine {
    fn get(&self, table: Table, key: &[u8]) -> engine::Result<Option<Vec<u8>>> {
        Ok(self.open()?.tables.get(&(table, key.to_vec())).cloned())
    }

    fn spans(&self, table: Table, spans: &[Span]) -> engine::Result<Vec<SpanRows>> {
        let read = |span: &Span| span.collect(|each| self.scan(table, &span.from, each));
        spans.iter().map(read).collect()
    }
}

impl Reader for FakeEngine {}

impl Engine for FakeEngine {
    fn ready(&mut self) -> engine::Result<bool> {
        let mut state = self.0.0.lock().expect("no panic");
        if state.is_unreachable {
            state.tries += 1;
            return Err(EngineError::Unreachable("away".to_owned()));
        }
        Ok(std::mem::take(&mut state.is_closed))
    }

    fn probe_space(&self) -> engine::Result<()> {
        let mut state = self.0.0.lock().expect("no panic");
        state.space_probes += 1;
        if !state.has_room() {
            return Err(EngineError::Full("full".to_owned()));
        }
        Ok(())
    }

    fn commit(
        &mut self,
        rows: &mut dyn Iterator<Item = engine::Row<'_>>,
        durable: bool,
    ) -> engine::Result<()> {
        let mut state = self.open()?;
        state.begun += 1;
        while state.holds {
            state = self.0.1.wait(state).expect("no panic");
        }
        let all: Vec<_> = rows.collect();
        let adds = |(table, _, value): &engine::Row<'_>| *table != Table::Meta && value.is_some();
        if state.is_stuck || (!state.has_room() && all.iter().any(adds)) {
            state.is_closed = true;
            return Err(EngineError::Full("full".to_owned()));
        }
        if state.is_unreachable {
            return Err(EngineError::Unreachable("away".to_owned()));
        }
        if state.is_broken {
            return Err(EngineError::Broken("broken".to_owned()));
        }
        let count = all
            .iter()
            .filter(|(table, ..)| *table != Table::Meta)
            .count();
        state.commits.push((count, durable));
        for (table, key, value) in all {
            match value {
                Some(value) => drop(state.tables.insert((table, key.into()), value.into())),
                None => drop(state.tables.remove(&(table, key.to_vec()))),
            }
        }
        if std::mem::take(&mut state.fails_sync) {
            (state.is_full, state.is_closed) = (true, true);
            return Err(EngineError::Full("full".to_owned()));
        }
        Ok(())
    }

    fn sync(&mut self) -> engine::Result<()> {
        self.open()?.syncs += 1;
        Ok(())
    }

    fn always_syncs(&self) -> bool {
        self.0.0.lock().expect("no panic").always_syncs
    }

    fn reader(&self) -> engine::Result<Box<dyn Reader>> {
        Ok(Box::new(self.clone()))
    }

    fn scan(&self, table: Table, from: &[u8], each: Each<'_>) -> engine::Result<()> {
        for ((own, key), value) in self.open()?.tables.range((table, from.to_vec())..) {
            if *own != table || each(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.0.0.lock().expect("no panic").used_bytes
    }

    fn used_bytes(&self) -> u64 {
        let mut state = self.0.0.lock().expect("no panic");
        state.size_queries += 1;
        state.used_bytes
    }

    fn has_garbage(&self) -> bool {
        self.0.0.lock().expect("no panic").has_garbage
    }

    fn reclaim_space(&mut self) -> engine::Result<()> {
        let mut state = self.0.0.lock().expect("no panic");
        state.has_garbage = false;
        if std::mem::take(&mut state.fails_reclaim) {
            state.is_closed = true;
            return Err(EngineError::Full("full".to_owned()));
        }
        Ok(())
    }

    fn compact(&mut self) -> engine::Result<()> {
        Ok(())
    }
}

/// A writer thread on a [`FakeEngine`], with the answers to its four shards.
struct RunningWriter {
    engine: FakeEngine,
    to: Sender<ToWriter>,
    thread: JoinHandle<()>,
    answers: Vec<mailbox::Receiver<Answer>>,
    metrics: Arc<StoreMetrics>,
}

impl RunningWriter {
    fn new(engine: FakeEngine, sync: StorageSync, bytes_max: u64) -> Self {
        Self::with(engine, sync, bytes_max, None)
    }

    fn with(
        engine: FakeEngine,
        sync: StorageSync,
        bytes_max: u64,
        reserve: Option<Reserve>,
    ) -> Self {
        let (to, from) = mailbox::blocking();
        let mut answers = Vec::new();
        let mut answer_senders: Vec<AnswerSender> = Vec::new();
        for _ in 0..4 {
            let (sender, receiver) = mailbox::blocking();
            answer_senders.push(Box::new(move |answer| sender.push(answer)));
            answers.push(receiver);
        }
        let metrics = Arc::new(StoreMetrics::default());
        let store = Opened {
            engine: Box::new(engine.clone()),
            index: StoreIndex::default(),
            lock: None,
            reserve,
            place: "double".to_owned(),
            sync,
            bytes_max,
            calendar: Calendar::begin(),
            alive_at_ms: 0,
            counters: [0; PERSISTENT_COUNTERS.len()],
            counts: RestoreCounts::default(),
            is_of_cluster: false,
            shards: 4,
            start: 0,
            hash_seed: 0,
            memory_max: 0,
            limits: PagingLimits::default(),
            queue_limit: QueueLimit::default(),
            left: Vec::new(),
            #[cfg(feature = "full")]
            local: None,
            embedded: None,
            engine_path: None,
            reboot: None,
            failure: None,
        };
        let (shown, paging) = (metrics.clone(), (Vec::new(), Arc::new(QueueUsage::new(4))));
        let thread = std::thread::spawn(|| {
            Writer::new(store, from, answer_senders, shown, Arc::default(), paging).run()
        });
        Self {
            engine,
            to,
            thread,
            answers,
            metrics,
        }
    }

    fn put(&self, shard: u8, token: u64, ops: Vec<Op>) {
        self.put_ops(shard, token, ops.into_iter().collect());
    }

    fn put_ops(&self, shard: u8, token: u64, ops: Ops) {
        let token = Token(token);
        self.to.push(ToWriter::Batch(shard, Batch { token, ops }));
    }

    fn expect(&self, shard: usize, expected: &[Answer]) {
        let mut all = next(&self.answers[shard]);
        while all.len() < expected.len() {
            all.extend(next(&self.answers[shard]));
        }
        assert_eq!(all, expected, "shard {shard}");
    }

    /// Asserts that no shard has an unread answer.
    fn expect_nothing(&self) {
        for (shard, answers) in self.answers.iter().enumerate() {
            let mut all = Vec::new();
            answers.drain(&mut all);
            assert_eq!(all, [], "shard {shard}");
        }
    }

    fn stop(self) -> FakeEngine {
        self.to.push(ToWriter::Stop);
        self.thread.join().expect("it ended by itself");
        self.engine
    }
}

fn durable(token: u64) -> Answer {
    Answer::Kept(Token(token))
}

fn dequeued(client_id: &str, seq: u64) -> Op {
    Op::Changed {
        client_id: client_id.into(),
        change: Change::Dequeued { seq },
    }
}

#[test]
fn what_comes_during_a_commit_is_one_commit_of_all_shards() {
    let writer = RunningWriter::new(FakeEngine::default(), StorageSync::Always, 0);
    writer.engine.with_state(|state| state.holds = true);
    writer.put(0, 1, vec![session("a", u32::MAX)]);
    writer
        .engine
        .wait_for(|state| (state.begun == 1).then_some(()));
    for shard in 1..4 {
        let name = format!("of {shard}");
        writer.put(shard, 1, vec![session(&name, u32::MAX)]);
    }
    writer.engine.with_state(|state| state.holds = false);
    for shard in 0..4 {
        writer.expect(shard, &[durable(1)]);
    }
    let metrics = writer.metrics.clone();
    writer.stop().with_state(|state| {
        assert_eq!(state.commits, [(1, true), (3, true)]);
    });
    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    assert_eq!(count(&metrics.commits), 2);
    assert_eq!(count(&metrics.batches), 4);
    assert_eq!(count(&metrics.operations), 4);
    assert_eq!(metrics.commits_by_ns.iter().map(count).sum::<u64>(), 2);
}

#[test]
fn what_changes_nothing_is_answered_without_a_commit() {
    let writer = RunningWriter::new(FakeEngine::default(), StorageSync::Always, 0);
    writer.put(0, 1, vec![dequeued("nobody", 7)]);
    writer.expect(0, &[durable(1)]);
    let came_and_went = vec![
        enqueued("client", 1, message("topic", None), Some(1)),
        dequeued("client", 1),
    ];
    writer.put(0, 2, came_and_went);
    writer.expect(0, &[durable(2)]);
    writer
        .stop()
        .with_state(|state| assert_eq!(state.commits, []));
}

#[test]
fn a_full_disk_takes_deletions_and_everything_once_there_is_room() {
    let writer = RunningWriter::new(FakeEngine::default(), StorageSync::Always, 0);
    let before = vec![
        session("b", u32::MAX),
        enqueued("b", 1, message("topic", None), None),
    ];
    writer.put(1, 1, before);
    writer.expect(1, &[durable(1)]);
    writer.engine.with_state(|state| state.is_full = true);
    writer.put(0, 1, vec![session("a", u32::MAX)]);
    for shard in [0, 2, 3] {
        writer.expect(shard, &[Answer::Full(true)]);
    }
    writer.put(1, 2, vec![dequeued("b", 1)]);
    writer.expect(1, &[Answer::Full(true), durable(2)]);
    writer.engine.with_state(|state| {
        let left: Vec<_> = state.tables.keys().map(|(table, _)| *table).collect();
        // two heartbeats, and the highest queue id
        assert_eq!(
            left,
            [Table::Meta, Table::Meta, Table::Meta, Table::Sessions]
        );
        state.is_full = false;
    });
    writer.expect(0, &[durable(1), Answer::Full(false)]);
    writer.expect(1, &[Answer::Full(false)]);
    writer.put(1, 3, vec![enqueued("b", 2, message("topic", None), None)]);
    writer.expect(1, &[durable(3)]);
    writer.stop();
}

#[test]
fn who_is_not_refused_while_the_disk_is_full_has_the_reserve() {
    let directory = Directory::new();
    let file = directory.0.join("RESERVE");
    std::fs::write(&file, b"").expect("a file");
    // a reserve too large for any disk, so that it is never allocated again
    let reserve = Reserve::new(&directory.0, 1 << 62);
    let engine = FakeEngine::default();
    engine.with_state(|state| (state.is_full, state.reserve) = (true, Some(file)));
    let writer = RunningWriter::with(engine, StorageSync::Always, 0, Some(reserve));
    let under_way = enqueued("a", 1, message("topic", None), None);
    writer.put(0, 1, vec![session("a", u32::MAX), under_way]);
    writer.expect(0, &[Answer::Full(true), durable(1)]);
    writer.put(1, 1, vec![session("b", u32::MAX)]);
    writer.expect(1, &[Answer::Full(true), durable(1)]);
    writer.expect(2, &[Answer::Full(true)]);
    writer.expect(3, &[Answer::Full(true)]);
    writer.expect_nothing();
    writer.stop();
}

#[test]
fn a_full_disk_leaves_what_was_answered_in_its_order() {
    let engine = FakeEngine::default();
    engine.with_state(|state| state.always_syncs = true);
    let writer = RunningWriter::new(engine, StorageSync::Every(Duration::from_secs(60)), 0);
    let packet_id = PacketId::new(5).expect("not 0");
    let change = |change| Op::Changed {
        client_id: "a".into(),
        change,
    };
    let received = change(Change::Received { packet_id });
    let (publisher, owed) = (None, Box::new(intent(9)));
    let owed = Op::Owed { publisher, owed };
    writer.put(0, 1, vec![session("a", u32::MAX), received, owed]);
    writer.expect(0, &[durable(1)]);
    writer.put(0, 2, vec![change(Change::Freed { packet_id })]);
    writer.expect(0, &[durable(2)]);
    let (id, shard) = (id(9), ShardId(0));
    writer.put(1, 1, vec![Op::Settled { id, shard }]);
    writer.expect(1, &[durable(1)]);
    writer.engine.with_state(|state| state.is_full = true);
    // more operations than may wait for the next sync
    let many = (0..=100_000).map(|seq| dequeued("a", seq));
    writer.put(0, 3, many.collect());
    writer.expect(0, &[durable(3), Answer::Full(true)]);
    writer
        .engine
        .wait_for(|state| (state.space_probes >= 2).then_some(()));
    writer.engine.with_state(|state| state.is_full = false);
    writer.expect(0, &[Answer::Full(false)]);
    writer.stop().with_state(|state| {
        let left: Vec<_> = state.tables.keys().map(|(table, _)| *table).collect();
        assert_eq!(left, [Table::Meta, Table::Meta, Table::Sessions]);
    });
}

#[test]
fn what_a_failed_commit_wrote_is_removed_by_its_retry() {
    let engine = FakeEngine::default();
    engine.with_state(|state| state.always_syncs = true);
    let writer = RunningWriter::new(engine, StorageSync::Every(Duration::from_millis(1)), 0);
    let is_queued = |state: &EngineState| {
        let mut tables = state.tables.keys().map(|(table, _)| table);
        tables.any(|table| matches!(table, Table::Queues | Table::Chunks))
    };
    writer.put(0, 1, vec![session("a", u32::MAX)]);
    writer
        .engine
        .wait_for(|state| (!state.commits.is_empty()).then_some(()));
    writer.engine.with_state(|state| state.fails_sync = true);
    writer.put(0, 2, vec![enqueued("a", 1, message("topic", None), None)]);
    writer.expect(0, &[durable(1), durable(2), Answer::Full(true)]);
    writer.engine.with_state(|state| assert!(is_queued(state)));
    writer.put(0, 3, vec![dequeued("a", 1)]);
    // both batches are in the retry
    let backlog = &writer.metrics.backlog;
    writer
        .engine
        .wait_for(|_| (backlog.load(Ordering::Relaxed) == 2).then_some(()));
    writer.engine.with_state(|state| state.is_full = false);
    writer.expect(0, &[durable(3), Answer::Full(false)]);
    writer.stop().with_state(|state| assert!(!is_queued(state)));
}

#[test]
fn a_disk_that_takes_nothing_loses_nothing() {
    let writer = RunningWriter::new(FakeEngine::default(), StorageSync::Always, 0);
    writer.put(1, 1, vec![session("b", u32::MAX)]);
    writer.expect(1, &[durable(1)]);
    writer
        .engine
        .with_state(|state| (state.is_full, state.is_stuck) = (true, true));
    writer.put(0, 1, vec![session("a", u32::MAX)]);
    let client_id = "b".into();
    writer.put(1, 2, vec![Op::SessionEnded { client_id }]);
    for shard in 0..4 {
        writer.expect(shard, &[Answer::Full(true)]);
    }
    // wait until the deletion has been tried alone, and the disk has been probed again
    writer
        .engine
        .wait_for(|state| (state.begun >= 3 && state.space_probes >= 2).then_some(()));
    writer.expect_nothing();
    writer
        .engine
        .with_state(|state| (state.is_full, state.is_stuck) = (false, false));
    writer.expect(0, &[durable(1), Answer::Full(false)]);
    writer.expect(1, &[durable(2), Answer::Full(false)]);
    writer
        .stop()
        .with_state(|state| assert_eq!(state.commits, [(1, true), (2, true)]));
}

#[test]
fn an_engine_that_is_away_gets_what_it_was_sent_before_anything_else() {
    let writer = RunningWriter::new(FakeEngine::default(), StorageSync::Always, 0);
    writer
        .engine
        .with_state(|state| state.is_unreachable = true);
    writer.put(0, 1, vec![session("a", u32::MAX)]);
    writer
        .engine
        .wait_for(|state| (state.tries >= 1).then_some(()));
    writer.put(1, 1, vec![session("b", u32::MAX), session("c", u32::MAX)]);
    writer
        .engine
        .wait_for(|state| (state.tries >= 2).then_some(()));
    writer.engine.with_state(|state| {
        assert_eq!((state.begun, &state.commits[..]), (1, &[][..]));
        state.is_unreachable = false;
    });
    writer.expect(0, &[durable(1)]);
    writer.expect(1, &[durable(1)]);
    writer
        .stop()
        .with_state(|state| assert_eq!(state.commits, [(1, true), (2, true)]));
}

#[test]
fn everybody_hears_that_a_store_is_there_again_before_anything_goes_on() {
    let writer = RunningWriter::new(FakeEngine::default(), StorageSync::Always, 0);
    writer
        .engine
        .with_state(|state| state.is_unreachable = true);
    writer.put(0, 1, vec![session("a", u32::MAX)]);
    for shard in 0..4 {
        writer.expect(shard, &[Answer::Full(true)]);
    }
    writer
        .engine
        .with_state(|state| state.is_unreachable = false);
    writer.expect(0, &[Answer::Full(false), durable(1)]);
    writer.expect(1, &[Answer::Full(false)]);
    writer.stop();
}

#[test]
fn an_engine_that_has_lost_rows_gets_all_that_is_referred_to() {
    let writer = RunningWriter::new(FakeEngine::default(), StorageSync::Always, 0);
    // both entries refer to the same body
    let entry = |client_id| enqueued(client_id, 1, large_message("topic"), None);
    writer.put(0, 1, vec![session("a", u32::MAX), entry("a")]);
    writer.expect(0, &[durable(1)]);
    writer
        .engine
        .with_state(|state| state.is_unreachable = true);
    writer.put(0, 2, vec![session("b", u32::MAX), entry("b")]);
    writer
        .engine
        .wait_for(|state| (state.tries >= 1).then_some(()));
    writer.engine.with_state(|state| {
        state.tables.clear();
        (state.is_unreachable, state.is_closed) = (false, true);
    });
    writer.expect(0, &[durable(2)]);
    writer.stop().with_state(|state| {
        let count = |table| state.tables.keys().filter(|(own, _)| *own == table).count();
        let tables = [
            Table::Queues,
            Table::Chunks,
            Table::Bodies,
            Table::References,
        ];
        assert_eq!(tables.map(count), [1; 4]);
    });
}

#[test]
fn each_way_of_syncing_syncs_when_it_says() {
    let put = |writer: &RunningWriter| {
        writer.put(0, 1, vec![session("a", u32::MAX)]);
        writer.expect(0, &[durable(1)]);
    };
    let every = StorageSync::Every(Duration::from_millis(20));
    let writer = RunningWriter::new(FakeEngine::default(), every, 0);
    put(&writer);
    writer
        .engine
        .wait_for(|state| (state.syncs == 1).then_some(()));
    writer.stop().with_state(|state| {
        assert_eq!((&state.commits[..], state.syncs), (&[(1, false)][..], 1));
    });

    let writer = RunningWriter::new(FakeEngine::default(), StorageSync::Never, 0);
    put(&writer);
    writer
        .engine
        .wait_for(|state| (state.commits.len() == 1).then_some(()));
    writer.engine.with_state(|state| assert_eq!(state.syncs, 0));
    writer.stop().with_state(|state| assert_eq!(state.syncs, 1));

    // an engine that syncs every commit gets fewer commits
    let engine = FakeEngine::default();
    engine.with_state(|state| state.always_syncs = true);
    let writer = RunningWriter::new(engine, StorageSync::Every(Duration::from_secs(60)), 0);
    put(&writer);
    writer.put(0, 2, vec![session("b", u32::MAX)]);
    writer.expect(0, &[durable(2)]);
    writer
        .engine
        .with_state(|state| assert_eq!(state.commits, []));
    writer
        .stop()
        .with_state(|state| assert_eq!(state.commits, [(2, false)]));
}

#[test]
fn a_commit_counts_when_replicas_have_it() {
    let server = Server::start();
    let settings = RedisSettings {
        replicas: 1,
        ..server.settings()
    };
    let mut engine = redis::Redis::open(&settings, "alone").expect("it answers");
    engine.take_over().expect("it answers");
    let commit = |engine: &mut redis::Redis, key: &[u8]| {
        engine.ready().expect("it answers");
        let mut row = std::iter::once((Table::Bans, key, Some(&b""[..])));
        engine.commit(&mut row, true)
    };
    commit(&mut engine, b"a").expect("a start does not wait for any");
    engine.serve();
    for _ in 0..2 {
        let error = commit(&mut engine, b"b").expect_err("there is none");
        assert!(matches!(error, EngineError::Unreachable(_)), "{error}");
        // the second pass repeats the commit over a new connection
        engine.lose_answers(0);
    }
    let port = server.address.rsplit(':').next().expect("a port");
    let _replica = Server::start_with(&["--replicaof", "127.0.0.1", port]);
    let deadline = Instant::now() + Duration::from_secs(30);
    while let Err(error) = commit(&mut engine, b"b") {
        assert!(matches!(error, EngineError::Unreachable(_)), "{error}");
        assert!(Instant::now() < deadline, "{error}");
    }
}

#[test]
fn a_store_that_breaks_ends_its_thread_with_a_panic() {
    let writer = RunningWriter::new(FakeEngine::default(), StorageSync::Always, 0);
    writer.engine.with_state(|state| state.is_broken = true);
    writer.put(0, 1, vec![session("a", u32::MAX)]);
    let ended = writer.thread.join();
    let cause = ended.expect_err("it panics");
    let FatalError(cause) = cause.downcast_ref().expect("it says why");
    assert_eq!(cause, "the store in double failed: broken");
    let mut answers = Vec::new();
    writer.answers[0].drain(&mut answers);
    assert_eq!(answers, []);
}

#[test]
fn a_store_above_its_limit_goes_on_and_says_when_there_is_room() {
    let writer = RunningWriter::new(FakeEngine::default(), StorageSync::Always, 1000);
    // otherwise the look at the start may find the store full before the first batch
    writer
        .engine
        .wait_for(|state| (state.size_queries > 0).then_some(()));
    writer.engine.with_state(|state| state.used_bytes = 1000);
    writer.put(0, 1, vec![session("a", u32::MAX)]);
    writer.expect(0, &[durable(1), Answer::Full(true)]);
    writer.put(0, 2, vec![session("b", u32::MAX)]);
    writer.expect(0, &[durable(2)]);
    for shard in [1, 2, 3] {
        writer.expect(shard, &[Answer::Full(true)]);
    }
    let mut asked = 0;
    writer.engine.with_state(|state| {
        (state.used_bytes, state.has_garbage, asked) = (951, true, state.size_queries);
    });
    let has_garbage = writer
        .engine
        .wait_for(|state| (state.size_queries > asked + 1).then_some(state.has_garbage));
    assert!(!has_garbage, "one check has reclaimed it");
    writer.expect_nothing();
    writer.engine.with_state(|state| state.used_bytes = 949);
    writer.expect(3, &[Answer::Full(false)]);
    writer.expect(0, &[Answer::Full(false)]);
    writer.stop();
}

#[test]
fn the_size_is_looked_at_as_soon_as_it_may_have_reached_the_limit() {
    const LOOKS: u64 = 20;
    let writer = RunningWriter::new(FakeEngine::default(), StorageSync::Always, 100_000);
    let large = Arc::new(Message {
        payload: vec![b'x'; 60_000].into(),
        ..(*message("topic", None)).clone()
    });
    writer.put(0, 1, vec![session("a", u32::MAX)]);
    writer.expect(0, &[durable(1)]);
    for seq in 2..2 + LOOKS {
        writer.put(0, seq, vec![enqueued("a", seq, large.clone(), None)]);
        writer.expect(0, &[durable(seq)]);
    }
    writer
        .engine
        .wait_for(|state| (state.size_queries >= LOOKS as usize).then_some(()));
    writer.stop();
}

/// A session with `count` queued messages of this payload.
fn queue_of(count: u64, payload: Vec<u8>) -> Vec<Op> {
    let message = Arc::new(Message {
        payload: payload.into(),
        ..(*message("topic", None)).clone()
    });
    let many = (1..=count).map(|seq| enqueued("client", seq, message.clone(), None));
    [session("client", u32::MAX)]
        .into_iter()
        .chain(many)
        .collect()
}

#[test]
fn a_cleared_store_keeps_its_counters_and_no_tombstone() {
    for way in WAYS {
        let directory = Directory::new();
        let settings = directory.settings(way);
        let engine = || {
            let opened = open(&settings, 0).expect("it opens");
            opened.expect("a store")
        };
        let tombstone = tombstones::key("topic").expect("a short topic");
        let keys: [&[u8]; 3] = [b"a counter", &tombstone, b"z counter"];
        let number = 7u64.to_be_bytes();
        let mut rows = keys
            .iter()
            .map(|key| (Table::Meta, *key, Some(&number[..])));
        engine().engine.commit(&mut rows, true).expect("a commit");

        clear(&settings).expect("it is cleared");
        let cleared = engine();
        let left = keys.map(|key| cleared.engine.get(Table::Meta, key).expect("a read"));
        assert_eq!(left.map(|row| row.is_some()), [true, false, true], "{way}");
    }
}

#[test]
fn used_bytes_follow_what_is_there() {
    for way in WAYS {
        let mut store = Reopened::new(way);
        let empty = store.open().engine.used_bytes();
        store.keep(queue_of(1000, vec![b'x'; 5000]));
        let full = store.open().engine.used_bytes();
        assert!(full >= empty + 5_000_000, "{way}: {full}");
        store.keep(vec![Op::SessionEnded {
            client_id: "client".into(),
        }]);
        let idle = store.open();
        idle.engine.compact().expect("it compacts");
        let left = idle.engine.used_bytes();
        assert!(left < 1_000_000, "{way}: {left}");
        assert!(idle.engine.bytes() > 0);
    }
}

#[test]
fn what_was_deleted_gives_its_room_back_to_a_store_that_is_used() {
    let mut dice = Dice::new(1);
    let random: Vec<u8> = (0..1_000_000).map(|_| (dice.roll() >> 32) as u8).collect();
    for way in WAYS {
        let mut store = Reopened::new(way);
        store.keep(queue_of(5, random.clone()));
        // compact into the lowest level, which fjall would not compact again by itself
        store.open().engine.compact().expect("it compacts");
        assert!(store.open().engine.used_bytes() > 4_000_000, "{way}");
        store.keep((1..=5).map(|seq| dequeued("client", seq)).collect());
        let engine = store.open().engine;
        let deadline = Instant::now() + Duration::from_secs(30);
        while engine.used_bytes() > 1_000_000 {
            assert!(Instant::now() < deadline, "{way}: {}", engine.used_bytes());
            engine.reclaim_space().expect("it begins");
            std::thread::yield_now();
        }
    }
}

#[test]
fn a_file_where_the_store_should_be_is_named() {
    let directory = Directory::new();
    let path = directory.0.join("comqtt.db");
    std::fs::write(&path, "bolt").expect("a file");
    for way in WAYS {
        let settings = StorageSettings {
            path: path.clone(),
            ..directory.settings(way)
        };
        let error = open(&settings, 0).map(drop).expect_err("it is a file");
        let error = error.to_string();
        assert!(error.contains("comqtt.db is a file"), "{error}");
        assert!(error.contains("is not imported"), "{error}");
    }
}

#[test]
fn a_key_that_is_too_long_for_an_engine_is_not_kept_and_harms_nobody() {
    for way in WAYS {
        let mut store = Reopened::new(way);
        let long = "x".repeat(65_535);
        store.keep(vec![
            session("client", u32::MAX),
            subscribed("client", &long),
            session(&long, u32::MAX),
            subscribed(&long, "topic"),
            enqueued(&long, 1, message("topic", None), Some(1)),
            dequeued(&long, 1),
            Op::Unsubscribed {
                client_id: long.as_str().into(),
                filter: "topic".into(),
            },
        ]);
        let sessions = |ops: &[Op]| {
            let is_session = |op: &&Op| matches!(op, Op::Session { .. });
            ops.iter().filter(is_session).count()
        };
        let ops = store.restored();
        assert_eq!(sessions(&ops), 2, "{way}");
        store.keep(vec![Op::SessionEnded {
            client_id: long.as_str().into(),
        }]);
        assert_eq!(sessions(&store.restored()), 1, "{way}");
    }
}

fn offline(command: StoreCommand, settings: &StorageSettings) -> anyhow::Result<(u8, String)> {
    let mut out = Vec::new();
    let code = offline::run(&command, settings.into(), &mut out)?;
    Ok((code, String::from_utf8(out).expect("text")))
}

#[test]
fn what_one_engine_dumped_another_loads() {
    let mut store = Reopened::new(StorageWay::Redb);
    renumbered::run_suite(&mut store, 3, 20);
    let before = store.restored();
    assert!(before.len() > 20);
    store.open = None;
    let settings = store.directory.settings(StorageWay::Redb);
    drop(open(&settings, 0).expect("it opens"));
    let (code, dump) = offline(StoreCommand::Dump, &settings).expect("a dump");
    assert_eq!(code, 0);

    let mut other = Reopened::new(StorageWay::Fjall);
    let settings = other.directory.settings(StorageWay::Fjall);
    let file = other.directory.0.join("dump");
    std::fs::write(&file, &dump).expect("a file");
    let load = || StoreCommand::Load(file.display().to_string());
    let (_, output) = offline(load(), &settings).expect("it loads");
    // a dump has a first and a last line beside its rows
    assert_eq!(
        output,
        format!("{} rows loaded\n", dump.lines().count() - 2)
    );
    let (_, again) = offline(StoreCommand::Dump, &settings).expect("a dump");
    assert_eq!(again, dump);
    let error = offline(load(), &settings).expect_err("it is not empty");
    assert!(error.to_string().contains("dump"), "{error:#}");
    assert!(format!("{error:#}").contains("not empty"), "{error:#}");
    assert_eq!(other.restored(), before);
    other.open = None;
    let (code, text) = offline(StoreCommand::Check, &settings).expect("a check");
    assert_eq!(code, 0);
    assert!(text.ends_with("everything can be read\n"), "{text}");
    let (_, text) = offline(StoreCommand::Compact, &settings).expect("compaction");
    assert!(text.contains("bytes before"), "{text}");
    assert_eq!(other.restored(), before);
}

#[test]
fn a_dump_that_is_none_is_refused() {
    let directory = Directory::new();
    let settings = directory.settings(StorageWay::Redb);
    let file = directory.0.join("dump");
    for (text, what) in [
        ("", "is empty"),
        ("hello\n", "line 1"),
        ("{\"corqtt-store-format\":5}\n", "format 5"),
        ("{\"corqtt-store-format\":2}\n{}\n", "line 2"),
        (
            "{\"corqtt-store-format\":2}\n{\"table\":\"queue\",\"key\":\"00\",\"value\":\"0g\"}\n",
            "line 2 is no row of table \"queue\"",
        ),
        ("{\"corqtt-store-format\":2}\n", "is cut off"),
        (
            "{\"corqtt-store-format\":2}\n{\"corqtt-store-rows\":1}\n",
            "had 1 rows, and 0 are there",
        ),
        (
            "{\"corqtt-store-format\":2}\n{\"corqtt-store-rows\":0}\n{}\n",
            "line 3 is behind the end",
        ),
    ] {
        std::fs::write(&file, text).expect("a file");
        let command = StoreCommand::Load(file.display().to_string());
        let error = offline(command, &settings).expect_err("it is none");
        assert!(format!("{error:#}").contains(what), "{error:#}");
    }
}

#[test]
fn a_row_that_cannot_be_read_does_not_keep_the_others_out() {
    let directory = Directory::new();
    let settings = directory.settings(StorageWay::Redb);
    let file = directory.0.join("dump");
    // a ban's row must have an empty value
    let lines = [
        r#"{"corqtt-store-format":2}"#,
        r#"{"table":"bans","key":"61","value":"00"}"#,
        r#"{"table":"bans","key":"62","value":""}"#,
        r#"{"corqtt-store-rows":2}"#,
    ];
    std::fs::write(&file, lines.join("\n")).expect("a file");
    let load = StoreCommand::Load(file.display().to_string());
    let (code, output) = offline(load, &settings).expect("it loads");
    assert_eq!(code, 1);
    assert_eq!(
        output,
        "line 2, bans a: cannot be read, and is left out\n1 rows loaded\n1 left out\n"
    );
    let (code, output) = offline(StoreCommand::Check, &settings).expect("a check");
    assert_eq!(code, 0);
    assert!(output.contains("bans: 1\n"), "{output}");
}

#[test]
#[ignore = "needs root"]
fn what_root_does_to_a_store_leaves_it_to_its_owner() {
    const OWNER: u32 = 12_345;
    fn owners(directory: &Path) -> BTreeSet<u32> {
        let entries = std::fs::read_dir(directory).expect("a directory");
        let paths = entries.map(|entry| entry.expect("an entry").path());
        let below = |path: PathBuf| {
            let metadata = std::fs::symlink_metadata(&path).expect("it is there");
            let mut owners = if metadata.is_dir() {
                owners(&path)
            } else {
                BTreeSet::new()
            };
            owners.insert(metadata.uid());
            owners
        };
        paths.flat_map(below).collect()
    }
    assert!(rustix::process::geteuid().is_root(), "this test needs root");
    for way in WAYS {
        let directory = Directory::new();
        std::os::unix::fs::chown(&directory.0, Some(OWNER), Some(OWNER)).expect("root may");
        let settings = directory.settings(way);
        let elsewhere = Directory::new();
        let dump = elsewhere.0.join("dump");
        let text = "{\"corqtt-store-format\":2}\n{\"corqtt-store-rows\":0}\n";
        std::fs::write(&dump, text).expect("a file");
        for command in [
            StoreCommand::Load(dump.display().to_string()),
            StoreCommand::Compact,
        ] {
            // on a thread of its own, because the command changes the thread's user
            let run = || offline(command, &settings).expect("it works");
            std::thread::scope(|scope| scope.spawn(run).join()).expect("no panic");
        }
        assert_eq!(owners(&directory.0), BTreeSet::from([OWNER]), "{way}");
    }
}

#[test]
fn nobody_uses_a_store_with_a_part_of_a_dump() {
    for way in WAYS {
        let directory = Directory::new();
        let settings = directory.settings(way);
        let file = directory.0.join("dump");
        // more rows than a load writes in one commit
        let rows = (0..10_001).map(|number| {
            let digits = format!("{number:05}");
            let key: String = digits.chars().flat_map(|digit| ['3', digit]).collect();
            format!("{{\"table\":\"bans\",\"key\":\"{key}\",\"value\":\"\"}}\n")
        });
        let rows: String = rows.collect();
        std::fs::write(&file, format!("{{\"corqtt-store-format\":2}}\n{rows}")).expect("a file");
        let command = StoreCommand::Load(file.display().to_string());
        let error = offline(command, &settings).expect_err("it is cut off");
        assert!(format!("{error:#}").contains("cut off"), "{error:#}");
        for error in [
            open(&settings, 0).map(drop).expect_err("a broker"),
            offline(StoreCommand::Dump, &settings).expect_err("a dump"),
        ] {
            assert!(error.to_string().contains("only a part"), "{error:#}");
        }
    }
}

#[test]
fn a_check_finds_what_cannot_be_read_and_what_refers_to_nothing() {
    let mut store = Reopened::new(StorageWay::Redb);
    store.keep(vec![
        session("client", u32::MAX),
        enqueued("client", 1, large_message("topic"), None),
        enqueued("client", 3, large_message("topic"), None),
    ]);
    let body = id(1).to_bytes();
    let (_, chunk) = rows(store.open().engine, Table::Chunks).remove(0);
    let of_no_queue = [9_u64, 3].map(u64::to_be_bytes).concat();
    let of_nobody = rows::client_key("nobody", b"filter");
    let flight = rows::client_key("client", &9_u64.to_be_bytes());
    let mut broken: [engine::Row<'_>; 7] = [
        (Table::Chunks, &of_no_queue, Some(&chunk)),
        (Table::References, &id(3).to_bytes(), None),
        (Table::Bodies, &body, None),
        (Table::Bodies, &id(2).to_bytes(), Some(b"")),
        (Table::Subscriptions, &of_nobody, Some(&[0; 5])),
        (Table::Flights, &flight, Some(&[1, 0])),
        (Table::Sessions, b"other", Some(b"nonsense")),
    ];
    let idle = store.open();
    let mut broken = broken.iter_mut().map(|row| *row);
    idle.engine.commit(&mut broken, true).expect("a commit");
    store.open = None;
    let settings = store.directory.settings(StorageWay::Redb);
    let (code, text) = offline(StoreCommand::Check, &settings).expect("a check");
    assert_eq!(code, 1);
    for line in [
        "queues client: 1 of 2 messages can be read",
        "chunks 9 3: there is no such queue",
        "references 0/0/3: is missing, and 1 entries of queues have it",
        "bodies 0/0/3: no queue has it",
        "bodies 0/0/2: cannot be read",
        "subscriptions nobody filter: there is no such session",
        "flights client 9: there is no such message in the queue",
        "sessions other: cannot be read",
        "8 problems",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
    }
}

#[test]
fn a_command_leaves_a_store_alone_that_is_in_use_or_not_there() {
    let directory = Directory::new();
    let settings = directory.settings(StorageWay::Fjall);
    let error = offline(StoreCommand::Check, &settings).expect_err("there is none");
    assert!(error.to_string().contains("no fjall store"), "{error}");
    let opened = open(&settings, 0).expect("it opens");
    let error = offline(StoreCommand::Check, &settings).expect_err("it is in use");
    assert!(error.to_string().contains("in use by process"), "{error}");
    drop(opened);
    offline(StoreCommand::Check, &settings).expect("it is free");
}

#[test]
fn a_start_gives_back_and_then_writes() {
    for way in WAYS {
        let directory = Directory::new();
        let settings = directory.settings(way);
        let mut opened = open(&settings, 0).expect("it opens").expect("a store");
        let mut count = 0;
        let mut none = |_| anyhow::bail!("nothing is there");
        opened
            .restore(NOW_MS, &mut { none }, &mut none)
            .expect("nothing is there");
        let (to, _restored) = channels(1);
        let store_thread = opened
            .start(to, |_| 0, Vec::new(), Arc::default())
            .expect("a thread");
        let ops = vec![session("client", u32::MAX)];
        let token = Token(1);
        store_thread.store(0).put(Batch {
            token,
            ops: ops.into_iter().collect(),
        });
        store_thread.stop();
        let mut opened = open(&settings, 0).expect("it opens").expect("a store");
        let before = opened.calendar.now_ms();
        let mut each = |op| {
            if let Op::Left { at_ms, .. } = op {
                assert!(before - at_ms < 60_000, "it was connected until just now");
            }
            count += 1;
            Ok(())
        };
        opened
            .restore(before, &mut each, &mut none)
            .expect("it can be read");
        assert_eq!(count, 2, "{way}");
        let mut each = |_| anyhow::bail!("enough");
        let error = opened.restore(before, &mut each, &mut none);
        let error = error.expect_err("it stops");
        assert_eq!(error.root_cause().to_string(), "enough");
    }
}

/// Collects a shard's answers until one satisfies `wanted`.
fn answers_until(
    from: &mailbox::Receiver<Answer>,
    wanted: impl Fn(&Answer) -> bool,
) -> Vec<Answer> {
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut all = Vec::new();
    while !all.iter().any(&wanted) {
        assert!(Instant::now() < deadline, "{all:?}");
        all.extend(next(from));
    }
    all
}

/// Needs a directory on a small file system of its own (some 200 MiB): `CORQTT_TEST_SMALL_DISK`.
#[test]
#[ignore = "needs a small disk"]
fn a_disk_that_is_really_full_loses_nothing_and_recovers() {
    let disk = std::env::var_os("CORQTT_TEST_SMALL_DISK").expect("a small disk");
    let mut dice = Dice::new(1);
    let random: Vec<u8> = (0..100_000).map(|_| (dice.roll() >> 32) as u8).collect();
    for way in WAYS {
        let directory = Directory(Path::new(&disk).join(way.name()));
        std::fs::create_dir_all(&directory.0).expect("a directory");
        let settings = directory.settings(way);
        let ballast = Path::new(&disk).join("ballast");
        // larger than the reserve, so that removing it ends the full state
        std::fs::write(&ballast, vec![1; 64 << 20]).expect("a file");
        let running = run(&settings, 0);
        let mut store = running.store_thread.store(0);
        let large = Arc::new(Message {
            payload: random.clone().into(),
            ..(*message("topic", None)).clone()
        });
        let ops = vec![session("client", u32::MAX), session("other", u32::MAX)];
        let token = Token(1);
        store.put(Batch {
            token,
            ops: ops.into_iter().collect(),
        });
        let mut number = 1;
        let mut all = loop {
            let all = answers_until(&running.answers[0], |answer| {
                matches!(answer, Answer::Full(true)) || *answer == durable(number)
            });
            if all.contains(&Answer::Full(true)) {
                break all;
            }
            number += 1;
            let token = Token(number);
            let ops = vec![enqueued("client", number, large.clone(), None)];
            store.put(Batch {
                token,
                ops: ops.into_iter().collect(),
            });
        };
        println!("{way}: full after {number} messages of 100 kB");
        answers_until(&running.answers[1], |answer| {
            matches!(answer, Answer::Full(true))
        });
        let token = Token(1);
        let ops = (2..number / 2).map(|seq| dequeued("client", seq));
        running.store_thread.store(1).put(Batch {
            token,
            ops: ops.collect(),
        });
        // the released reserve has space for the deletions and for the batch in flight
        answers_until(&running.answers[1], |answer| *answer == durable(1));
        if !all.contains(&durable(number)) {
            all.extend(answers_until(&running.answers[0], |answer| {
                *answer == durable(number)
            }));
        }
        std::fs::remove_file(&ballast).expect("it is there");
        if !all.contains(&Answer::Full(false)) {
            answers_until(&running.answers[0], |answer| {
                matches!(answer, Answer::Full(false))
            });
        }
        running.store_thread.stop();
        let opened = open(&settings, 0).expect("it opens").expect("a store");
        let queue = QueueName::Session("client".into());
        let left = waiting(&*opened.engine, &queue, number, 1 << 20);
        let seqs: Vec<u64> = left.iter().map(|(seq, ..)| *seq).collect();
        assert_eq!(seqs, (number / 2..=number).collect::<Vec<_>>());
    }
}

/// Measures a restore of a million messages in a thousand queues, and a million retained messages.
#[test]
#[ignore = "takes long"]
fn restoring_a_million() {
    corqtt_port::isolation::in_own_process(|| {
        for way in WAYS {
            let mut store = Reopened::new(way);
            let payload: bytes::Bytes = vec![b'x'; 256].into();
            let begun = Instant::now();
            for client in 0..1000 {
                store.keep(vec![session(&format!("client-{client}"), u32::MAX)]);
            }
            for pass in 0..100_u64 {
                let mut ops = Vec::new();
                for client in 0..1000_u64 {
                    for n in 0..10 {
                        let number = pass * 10_000 + client * 10 + n;
                        let mut op = enqueued(
                            &format!("client-{client}"),
                            pass * 10 + n + 1,
                            Arc::new(Message {
                                payload: payload.clone(),
                                ..(*message("a/topic/of/some/length", None)).clone()
                            }),
                            None,
                        );
                        if let Op::Changed {
                            change: Change::Enqueued { id: own, .. },
                            ..
                        } = &mut op
                        {
                            *own = id(number + 1);
                        }
                        ops.push(op);
                    }
                }
                for n in 0..10_000 {
                    ops.push(Op::Retained {
                        message: Arc::new(Message {
                            topic: format!("retained/{}", pass * 10_000 + n).as_str().into(),
                            payload: payload.clone(),
                            ..(*message("t", None)).clone()
                        }),
                        stamp: corqtt_topics::Stamp {
                            time: pass * 10_000 + n,
                            origin: 0,
                        },
                    });
                }
                store.keep(ops);
            }
            println!(
                "{way}: written in {:?}, {} MB",
                begun.elapsed(),
                store.open().engine.bytes() >> 20
            );
            store.open = None;
            let settings = store.directory.settings(way);
            drop(open(&settings, 0));
            let begun = Instant::now();
            let mut opened = open(&settings, 0).expect("it opens").expect("a store");
            println!("{way}: opened after {:?}", begun.elapsed());
            let count = AtomicU64::new(0);
            let mut each = |op| {
                let counts = !matches!(op, Op::Session { .. });
                count.fetch_add(counts.into(), Ordering::Relaxed);
                Ok(())
            };
            opened
                .restore(NOW_MS, &mut { each }, &mut each)
                .expect("it can be read");
            let count = count.into_inner();
            println!(
                "{way}: {count} operations given back after {:?}",
                begun.elapsed()
            );
            let status = std::fs::read_to_string("/proc/self/status").expect("it is there");
            for line in status
                .lines()
                .filter(|line| line.starts_with("VmHWM") || line.starts_with("VmRSS"))
            {
                println!("{way}: {line}");
            }
        }
    });
}
