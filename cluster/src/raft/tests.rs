// SPDX-License-Identifier: Apache-2.0
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::AppendEntriesRequest;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{Config, EmptyNode, EntryPayload, StorageError};
use tokio::time::timeout;

use super::network::{Network, take_entries};
use super::wire::AppendResponse;
use super::*;
use crate::entry::{NodeId, encode_entry};
use crate::testing::{Directory, run};

const ME: NodeId = NodeId(NonZeroU64::MIN);

fn blank_ent(term: u64, node: u64, index: u64) -> LogEntry {
    openraft::testing::blank_ent::<Types>(term, node, index)
}

fn state(directory: &Path) -> StateMachine {
    StateMachine::open(ME, directory, Box::new(|_| ())).expect("no snapshot, or a good one")
}

struct Stores {
    has_journal: bool,
}

impl StoreBuilder<Types, LogStore, StateMachine, Directory> for Stores {
    async fn build(&self) -> Result<(Directory, LogStore, StateMachine), StorageError<Types>> {
        let directory = Directory::new();
        let log = LogStore::open(directory.path()).expect("a log");
        if self.has_journal {
            log.start_journal();
        }
        let state = state(directory.path());
        Ok((directory, log, state))
    }
}

#[test]
fn log_and_machine_are_what_openraft_expects() {
    for has_journal in [false, true] {
        run(Suite::test_all(Stores { has_journal })).expect("all of its tests pass");
    }
}

#[test]
fn vote_and_entries_are_there_after_a_restart() {
    let directory = Directory::new();
    run(async {
        let mut log = LogStore::open(directory.path()).expect("a log");
        log.save_vote(&Vote::new(Term(3), 7)).await.expect("a disk");
        let entries = (1..=20).map(|index| blank_ent(3, 7, index));
        log.blocking_append(entries).await.expect("a disk");
        log.truncate_after(Some(blank_ent(3, 7, 15).log_id))
            .await
            .expect("it is there");
        log.purge(blank_ent(3, 7, 4).log_id)
            .await
            .expect("it is there");
        log.blocking_append([blank_ent(4, 7, 16)])
            .await
            .expect("a disk");
    });
    run(async {
        let mut log = LogStore::open(directory.path()).expect("a log");
        assert_eq!(
            log.reader().read_vote().await.expect("a disk"),
            Some(Vote::new(Term(3), 7))
        );
        let state = log.get_log_state().await.expect("a disk");
        assert_eq!(state.last_purged_log_id.map(|id| id.index), Some(4));
        assert_eq!(state.last_log_id, Some(blank_ent(4, 7, 16).log_id));
        let entries = log.reader().try_get_log_entries(..).await.expect("a disk");
        let indexes: Vec<u64> = entries.iter().map(|entry| entry.log_id.index).collect();
        assert_eq!(indexes, (5..=16).collect::<Vec<u64>>());
    });
}

#[test]
fn later_entries_are_not_sent_in_place_of_purged_ones() -> std::io::Result<()> {
    let directory = Directory::new();
    run(async {
        let mut log = LogStore::open(directory.path()).expect("a log");
        let entries = [0, 1, 2, 3].map(|index| blank_ent(3, 7, index));
        log.blocking_append(entries.clone()).await.expect("a disk");
        log.purge(entries[1].log_id).await?;
        let mut reader = log.reader();
        assert_eq!(reader.limited_get_log_entries(1, 4).await?, []);
        assert_eq!(reader.limited_get_log_entries(2, 4).await?, entries[2..]);
        Ok(())
    })
}

async fn assert_has(log: &mut LogStore, entries: &[LogEntry]) {
    assert_eq!(
        log.reader().try_get_log_entries(..).await.expect("a disk"),
        entries
    );
    let last = log.get_log_state().await.expect("a disk").last_log_id;
    assert_eq!(last, entries.last().map(|entry| entry.log_id));
}

async fn with_journal(directory: &Path) -> LogStore {
    let mut log = LogStore::open(directory).expect("a log");
    log.start_journal();
    // a vote is written behind all earlier changes
    log.save_vote(&Vote::new(Term(1), 7)).await.expect("a disk");
    log
}

#[test]
fn a_log_with_a_journal_has_its_synced_entries_after_each_kill() {
    run(async {
        let (mut directory, mut entries) = (Directory::new(), Vec::<LogEntry>::new());
        let mut log = with_journal(directory.path()).await;
        for step in 1..=150 {
            // the journal fills up between these
            if step % 41 == 0 {
                entries.truncate(entries.len() - 3);
                let kept = entries.last().map(|entry| entry.log_id);
                log.truncate_after(kept).await.expect("a disk");
            } else if step % 97 == 0 {
                log.purge(entries.remove(0).log_id).await.expect("a disk");
            }
            let index = entries.last().map_or(0, |last| last.log_id.index + 1);
            let bytes = if step % 53 == 0 {
                20_000
            } else {
                step * 3571 % 12_000
            };
            let entry = LogEntry {
                payload: EntryPayload::Normal(Proposal(vec![step as u8; bytes].into())),
                ..blank_ent(step as u64, 7, index)
            };
            entries.push(entry.clone());
            log.blocking_append([entry]).await.expect("a disk");
            log.synced().upto(index).await.expect("a disk");
            assert_has(&mut log, &entries).await;
            let copy = Directory::copy_of(directory.path());
            if step % 60 == 0 {
                log = with_journal(copy.path()).await;
                directory = copy;
            } else {
                assert_has(&mut LogStore::open(copy.path()).expect("a log"), &entries).await;
            }
        }
        drop(log);
        assert!(!directory.path().join(JOURNAL_FILE).exists());
        assert_has(
            &mut LogStore::open(directory.path()).expect("a log"),
            &entries,
        )
        .await;
    });
}

#[test]
fn a_small_append_needs_only_the_journal_and_a_start_misses_it() {
    let directory = Directory::new();
    run(async {
        let mut log = with_journal(directory.path()).await;
        let _stall = log.stall();
        log.blocking_append([blank_ent(1, 7, 0)])
            .await
            .expect("a disk");
        log.synced().upto(0).await.expect("a disk");
        let copy = Directory::copy_of(directory.path());
        std::fs::remove_file(copy.path().join(JOURNAL_FILE)).expect("a journal");
        let error = verify_files(copy.path()).expect_err("an entry is lost");
        assert_eq!(error.kind(), std::io::ErrorKind::InvalidData, "{error}");
    });
}

#[test]
fn a_journal_is_not_replayed_over_what_an_older_release_has_written() -> Result<(), redb::Error> {
    let directory = Directory::new();
    let copy = run(async {
        let mut log = with_journal(directory.path()).await;
        log.blocking_append([blank_ent(1, 7, 0)])
            .await
            .expect("a disk");
        log.synced().upto(0).await.expect("a disk");
        Directory::copy_of(directory.path())
    });
    let database = redb::Database::open(copy.path().join(LOG_FILE))?;
    let (begun, newer) = (database.begin_write()?, blank_ent(2, 7, 0));
    begun
        .open_table(log_files::LOG)?
        .insert(0, &wire::written(&newer)[..])?;
    begun.commit()?;
    drop(database);
    let error = verify_files(copy.path()).expect_err("two entries have one index");
    assert!(
        error.to_string().contains("log.journal is damaged"),
        "{error}"
    );
    Ok(())
}

#[test]
fn a_journal_of_version_1_opens_and_a_later_one_is_refused() -> Result<(), redb::Error> {
    /// With the salt 7: a blank entry at index 5, of node 7 in term 3.
    const RECORD: &[u8] =
        b"\x78\x9a\xfc\x8f\x84\xf6\xe6\x70\x07\x00\x00\x00\x01\x05\x04\x03\x07\x05\x00";
    let directory = Directory::new();
    drop(LogStore::open(directory.path()));
    let mut journal = RECORD.to_vec();
    journal.resize(128 << 10, 0);
    std::fs::write(directory.path().join(JOURNAL_FILE), journal)?;
    for version in [2, 1] {
        let database = redb::Database::open(directory.path().join(LOG_FILE))?;
        let begun = database.begin_write()?;
        let meta = redb::TableDefinition::<&str, &[u8]>::new("meta");
        begun
            .open_table(meta)?
            .insert("journal", &[version, 7][..])?;
        begun.commit()?;
        drop(database);
        match (version, LogStore::open(directory.path())) {
            (1, log) => run(assert_has(&mut log.expect("a log"), &[blank_ent(3, 7, 5)])),
            (_, log) => {
                assert!(log.is_err_and(|error| error.to_string().contains("has version 2")))
            }
        }
    }
    Ok(())
}

/// Whether `wait` is still pending once every other task has run for a while.
async fn is_held(wait: impl Future) -> bool {
    timeout(Duration::from_millis(50), wait).await.is_err()
}

async fn raft(log: &LogStore, directory: &Path) -> Raft {
    let network = Network(Arc::default(), log.synced());
    let config = Config {
        enable_tick: false,
        enable_elect: false,
        ..Config::default()
    };
    let raft = Raft::new(1, Arc::new(config), network, log.clone(), state(directory));
    raft.await.expect("a log")
}

#[test]
fn a_follower_confirms_no_entry_before_it_is_on_disk() {
    let directory = Directory::new();
    run(async {
        let log = LogStore::open(directory.path()).expect("a log");
        let (raft, synced) = (raft(&log, directory.path()).await, log.synced());
        let append = |previous: Option<u64>, entries: Range<u64>| {
            let request = AppendEntriesRequest {
                vote: Vote::new_committed(Term(3), 7),
                prev_log_id: previous.map(|index| blank_ent(3, 7, index).log_id),
                entries: entries.map(|index| blank_ent(3, 7, index)).collect(),
                leader_commit: None,
            };
            take_entries(&raft, &synced, request.into())
        };
        assert_eq!(append(None, 0..2).await, Ok(AppendResponse::Success));
        let stall = log.stall();
        assert!(is_held(append(Some(1), 2..3)).await);
        assert!(is_held(append(Some(2), 0..0)).await);
        assert_eq!(append(Some(1), 0..0).await, Ok(AppendResponse::Success));
        drop(stall);
        assert_eq!(append(Some(2), 0..0).await, Ok(AppendResponse::Success));
        raft.shutdown().await.expect("it stops");
    });
}

#[test]
fn a_leader_applies_no_entry_before_it_is_on_disk() {
    let directory = Directory::new();
    run(async {
        let log = LogStore::open(directory.path()).expect("a log");
        let raft = raft(&log, directory.path()).await;
        raft.initialize(BTreeSet::from([1]))
            .await
            .expect("a new log");
        let ban = crate::Entry::Ban {
            client_id: "c".into(),
            is_banned: true,
        };
        let write = || raft.client_write(Proposal(encode_entry(&ban).into()));
        raft.wait(None)
            .current_leader(1, "it leads")
            .await
            .expect("an election");
        write().await.expect("a disk");
        let (stall, mut second) = (log.stall(), pin!(write()));
        assert!(is_held(&mut second).await);
        drop(stall);
        second.await.expect("a disk");
        raft.shutdown().await.expect("it stops");
    });
}

#[test]
fn a_leader_sends_an_entry_during_its_sync_but_calls_it_committed_only_afterwards() {
    let directory = Directory::new();
    run(async {
        let mut log = LogStore::open(directory.path()).expect("a log");
        let mut network = Network(Arc::default(), log.synced());
        let mut peer = network.new_client(2, &EmptyNode {}).await;
        let (_stall, entry) = (log.stall(), blank_ent(3, 1, 0));
        log.blocking_append([entry.clone()]).await.expect("a log");
        for leader_commit in [None, Some(entry.log_id)] {
            let request = AppendEntriesRequest {
                vote: Vote::new_committed(Term(3), 1),
                prev_log_id: None,
                entries: vec![entry.clone()],
                leader_commit,
            };
            // there is no link, so a request that is not held fails at once
            let sent = peer.append_entries(request, RPCOption::new(Duration::MAX));
            assert_eq!(is_held(sent).await, leader_commit.is_some());
        }
    });
}

#[test]
fn the_log_is_closed_once_raft_has_stopped() {
    let directory = Directory::new();
    run(async {
        let log = with_journal(directory.path()).await;
        let (raft, _reader) = (raft(&log, directory.path()).await, log.reader());
        drop(log);
        raft.shutdown().await.expect("it stops");
        assert!(!directory.path().join(JOURNAL_FILE).exists());
        LogStore::open(directory.path()).expect("it is free");
    });
}

#[test]
fn a_second_process_does_not_get_the_log() {
    let directory = Directory::new();
    let _log = LogStore::open(directory.path()).expect("a log");
    let error = LogStore::open(directory.path()).expect_err("it is in use");
    assert!(
        error.to_string().contains("log.redb cannot be opened"),
        "{error}"
    );
}
