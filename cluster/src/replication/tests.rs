// SPDX-License-Identifier: Apache-2.0
//! The safety rules of docs/internals/replication.md one by one. `scripts/replication-mutants.py` breaks each rule to show
//! that its test notices. Random faults are left to the simulation.

mod disk;
mod world;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use corqtt_port::locks::lock;
use openraft::EntryPayload;

use super::segments::SEGMENT_BYTES;
use super::*;
use crate::entry::Entry;
use crate::machine::{Answer, Role};
use crate::raft::Types;
use crate::testing::Directory;
use world::{OWNER, World, id, run};

fn segments_of(replica: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(replica.join("log")).expect("a log").flatten();
    let segments = entries.filter(|entry| entry.file_name() != "SYNCED");
    let mut paths: Vec<_> = segments.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

fn directory_on(world: &World, node: usize) -> PathBuf {
    find_replica(
        &world.nodes[node].directory,
        world.replica_on(node).expect("a replica"),
    )
    .expect("a directory")
}

fn adopter(world: &World) -> Option<usize> {
    (1..world.nodes.len()).find(|node| {
        world
            .replication(*node)
            .is_some_and(|stores| stores.leads(id(OWNER)))
    })
}

#[test]
fn an_owner_with_a_link_to_one_voter_commits_nothing_once_another_leader_is_named() {
    run(3, 1, async |world| {
        world.shared().cut_off.insert(id(OWNER));
        world.kill(1).await;
        world.await_commits(3).await;
        world.shared().declare_dead(id(OWNER));
        world.name(1);
        world.pass(10).await;
        let before = world.commits();
        world.pass(10).await;
        assert_eq!(world.commits(), before);
        world.assert_whole().await;
    });
}

#[test]
fn a_store_is_never_with_its_adopter_while_its_owner_runs() {
    run(3, 1, async |world| {
        assert_ne!(world.name(1), Answer::Done);
        world.shared().declare_dead(id(OWNER));
        assert_eq!(world.name(1), Answer::Done);
        assert_ne!(world.shared().announce(id(OWNER)), Answer::Done);
        world.assert_whole().await;
    });
}

#[test]
fn an_adopter_with_the_shorter_log_names_the_other_voter() {
    run(3, 2, async |world| {
        world.unlink(OWNER, [1]);
        world.await_commits(10).await;
        world.wipe(OWNER).await;
        world.shared().declare_dead(id(OWNER));
        world.name(1);
        world
            .until("the longer log leads", |world| adopter(world) == Some(2))
            .await;
        world.assert_whole().await;
    });
}

#[test]
fn what_was_acknowledged_survives_a_power_cut_of_all_nodes() {
    run(3, 3, async |world| {
        world.await_commits(20).await;
        for node in 0..3 {
            world.kill(node).await;
        }
        world.pass(50).await;
        world.assert_whole().await;
    });
}

#[test]
fn quick_commits_reach_one_follower_in_batches_until_the_other_is_lost() {
    run(3, 3, async |world| {
        world.shared().pause = std::time::Duration::from_millis(1);
        world.shared().delay_ms = 0;
        world.shared().asked.clear();
        world.await_commits(200).await;
        let mut followers = [1, 2].map(|node| (world.shared().asked[&id(node)], node));
        followers.sort_unstable();
        let [(few, _), (many, quick)] = followers;
        assert!(2 * few < many, "{few} and {many} requests");
        world.kill(quick).await;
        let before = world.commits();
        world.pass(2).await;
        assert!(
            world.commits() > before + 45,
            "{} after {before}",
            world.commits()
        );
        world.assert_whole().await;
    });
}

#[test]
fn a_restarted_owner_may_not_use_its_store_before_a_new_election() {
    run(3, 4, async |world| {
        world.await_commits(5).await;
        world.kill(OWNER).await;
        world.unlink(OWNER, [1, 2]);
        world.start(OWNER);
        world.pass(20).await;
        let readiness = world.replication(OWNER).expect("it runs").readiness();
        assert_eq!(*readiness.borrow(), Readiness::Unconfirmed);
        world.assert_whole().await;
    });
}

#[test]
fn a_commit_waits_for_its_own_entry_and_fails_if_another_leader_has_replaced_that() {
    run(5, 5, async |world| {
        world.kill(OWNER).await;
        world
            .until("it is adopted", |world| adopter(world).is_some())
            .await;
        world.await_copies().await;
        world.shared().is_busy = false;
        world.pass(5).await;
        let node = adopter(world).expect("an adopter");
        let led = world.replication(node).expect("it runs").led_replicas();
        let replica = led
            .iter()
            .find(|replica| replica.owner == id(OWNER))
            .expect("it leads");
        let mut writer = replica.writer.caught_up().await.expect("a majority");
        // the node's own store may be adopted too, and the restart after that would end `writer`
        world.shared().allows_restarts = false;
        for is_deposed in [false, true] {
            world.unlink(node, 0..5);
            let leader = writer.leader().await.expect("it leads");
            let entry = writer
                .append(leader, Bytes::from_static(&[0]))
                .await
                .expect("room");
            world.shared().cut_off.insert(id(node));
            let is_taken = |world: &World| world.placement().writer != writer.id();
            world
                .until("another node leads", |world| is_taken(world) == is_deposed)
                .await;
            world.shared().cut_off.clear();
            world.shared().unlinked.clear();
            // a follower may learn of a commit only with the next heartbeat
            let verdict = tokio::select! {
                verdict = writer.committed(entry) => verdict,
                () = world.pass(50) => panic!("it is not decided within a writer's patience"),
            };
            assert_eq!(verdict.is_err(), is_deposed);
        }
    });
}

#[test]
fn an_entry_that_was_replaced_and_then_purged_does_not_count() -> std::io::Result<()> {
    let directory = Directory::new();
    let mut writer = LogWriter::new(1, ReplicaLog::create(directory.path(), Some(1))?);
    let entry = writer
        .append_locally(Bytes::from_static(&[0]))
        .expect("room");
    let log_id = openraft::testing::log_id::<Types>(2, 2, entry.index());
    {
        let mut log = writer.log().lock();
        log.truncate(entry.index())?;
        let payload = EntryPayload::Blank;
        log.append([openraft::Entry { log_id, payload }])?;
        log.purge(log_id)?;
    }
    writer
        .progress()
        .send_modify(|progress| progress.committed = entry.index());
    assert!(matches!(
        writer.await_commit(entry),
        Err(WriteError::Deposed)
    ));
    Ok(())
}

#[test]
fn a_log_at_rest_begins_a_new_segment_unless_room_is_reserved() -> std::io::Result<()> {
    let directory = Directory::new();
    let log = ReplicaLog::create(directory.path(), Some(1))?;
    let rows = Bytes::from(vec![0; SEGMENT_BYTES as usize / 4]);
    log.lock().reserve(rows.len() as u64)?;
    log.lock().append_rows(rows.clone())?;
    log.lock().reserve(rows.len() as u64)?;
    log.lock().seal_early()?;
    assert_eq!(segments_of(directory.path()).len(), 1);

    let last = log.lock().append_rows(rows)?;
    assert!(!log.has_segment_end(1, last.index));
    log.lock().seal_early()?;
    assert!(log.has_segment_end(1, last.index));
    assert!(!log.has_segment_end(1, last.index - 1));
    assert!(!log.has_segment_end(last.index, last.index));
    log.lock().purge(last)?;
    assert_eq!(segments_of(directory.path()).len(), 1);
    drop(log);
    assert_eq!(ReplicaLog::open(directory.path())?.last_index(), last.index);
    Ok(())
}

#[test]
fn only_the_last_segment_ends_in_zeros_and_a_start_keeps_them() -> std::io::Result<()> {
    let directory = Directory::new();
    let path = directory.path();
    let size = || fs::metadata(segments_of(path).pop().expect("a segment")).map(|file| file.len());
    ReplicaLog::create(path, Some(1))?;
    let (mut last, mut kept_sizes) = (1, 0);
    while segments_of(path).len() < 3 {
        let before = size()?;
        let mut writer = LogWriter::new(1, ReplicaLog::open(path)?);
        assert_eq!((writer.log().last_index(), size()?), (last, before));
        let rows = Bytes::from_static(&[7]);
        last = writer.append_locally(rows).expect("room").index();
        kept_sizes += u64::from(size()? == before);
    }
    assert!(4 * kept_sizes > last, "{kept_sizes} of {last} appends");
    assert_eq!(ReplicaLog::open(path)?.last_index(), last);
    Ok(())
}

#[test]
fn followers_without_room_keep_their_replicas_and_take_commits_only_if_needed() {
    run(3, 6, async |world| {
        let (before, writer) = (
            world.placement(),
            world.nodes[OWNER].disk.writer().expect("a log"),
        );
        for node in [1, 2] {
            world.nodes[node]
                .disk
                .is_full
                .store(true, Ordering::Relaxed);
            world.await_commits(50).await;
            assert_eq!(writer.lacks_room(), node == 2);
        }
        world.assert_whole().await;
        assert_eq!((world.placement(), writer.lacks_room()), (before, false));
    });
}

#[test]
fn a_dead_member_is_not_to_be_removed_before_its_store_is_adopted() {
    run(3, 7, async |world| {
        let (node, mut shared) = (id(OWNER), world.shared());
        shared.declare_dead(node);
        let died_at = shared.tables.died_at(node).expect("it is dead");
        for is_wound_up in [false, true] {
            shared.apply(Entry::Adopted {
                node,
                died_at,
                is_wound_up,
            });
            assert_eq!(shared.tables.awaits_adoption(node), !is_wound_up);
        }
    });
}

#[test]
fn a_voter_that_lost_its_copy_does_not_elect_one_that_lacks_commits() {
    run(3, 7, async |world| {
        world.unlink(OWNER, [1]);
        world.await_commits(10).await;
        world.kill(OWNER).await;
        world.kill(2).await;
        let directory = directory_on(world, 2);
        fs::remove_dir_all(&directory).expect("a directory");
        world.start(2);
        world.pass(100).await;
        assert!(!directory.exists(), "a voter is created again");
        assert_eq!(world.placement().leading_node(), Some(id(OWNER)));
        world.assert_whole().await;
    });
}

#[test]
fn a_voter_whose_log_is_cut_back_to_its_start_elects_nobody_and_is_replaced() {
    run(3, 7, async |world| {
        world.unlink(OWNER, [1]);
        world.await_commits(10).await;
        let writer = world.placement().writer;
        world.kill(OWNER).await;
        world.kill(2).await;
        let (before, directory) = (world.replica_on(2), directory_on(world, 2));
        let segments = segments_of(&directory);
        fs::remove_dir_all(segments[0].parent().expect("a folder")).expect("a log");
        ReplicaLog::create(&directory, None).expect("an empty log");
        world.start(2);
        // the replica that lags may be named, since only an election compares the logs
        for _ in 0..300 {
            world.pass(1).await;
            assert_eq!((world.placement().writer, adopter(world)), (writer, None));
        }
        world.assert_whole().await;
        assert_ne!(world.replica_on(2), before);
    });
}

#[test]
fn a_node_whose_log_has_lost_its_end_is_repaired_from_the_others() {
    for node in [OWNER, 1] {
        run(3, 7, async |world| {
            let last = |world: &World| {
                segments_of(&directory_on(world, node))
                    .pop()
                    .expect("a segment")
            };
            let is_long = |world: &World| {
                fs::read(last(world)).is_ok_and(|bytes| (2000..3500).contains(&bytes.len()))
            };
            world.until("the last segment has commits", is_long).await;
            world.kill(node).await;
            let (before, path) = (world.replica_on(node), last(world));
            let bytes = fs::read(&path).expect("a segment");
            fs::write(&path, &bytes[..bytes.len() - 200]).expect("a segment");
            // without the mark, only the other replicas can tell
            fs::remove_file(path.with_file_name("SYNCED")).expect("a mark");
            world.assert_whole().await;
            assert_ne!(world.replica_on(node), before);
        });
    }
}

#[test]
fn a_copy_from_a_newer_disk_image_than_the_others_is_replaced() {
    // the others' log is shorter than that copy's at its return, or longer
    for commits in [1, 60] {
        run(3, 7, async |world| {
            let images = [OWNER, 1].map(|at| {
                let node = &world.nodes[at];
                (at, Directory::copy_of(&node.directory), node.disk.image())
            });
            let acknowledged = world.shared().acknowledged.clone();
            world.await_commits(40).await;
            for at in 0..3 {
                world.kill(at).await;
            }
            let before = world.replica_on(2);
            world.shared().acknowledged = acknowledged;
            for (at, files, engines) in images {
                files.restore(&world.nodes[at].directory);
                world.nodes[at].disk = engines.into();
                world.start(at);
            }
            world.await_commits(commits).await;
            world.assert_whole().await;
            assert_ne!(world.replica_on(2), before);
        });
    }
}

#[test]
fn the_log_is_purged_but_never_beyond_what_the_engine_has_synced() {
    run(3, 8, async |world| {
        for _ in 0..6 {
            world.await_commits(130).await;
            world.kill(OWNER).await;
            world.start(OWNER);
        }
        world.assert_whole().await;
        assert!((0..3).all(|node| segments_of(&directory_on(world, node)).len() <= 6));
    });
}

#[test]
fn the_log_is_kept_for_an_absent_voter_up_to_a_bound_and_for_its_snapshot_beyond() {
    run(3, 8, async |world| {
        let first = world.replica_on(1);
        world.unlink(OWNER, [1]);
        world.await_commits(400).await;
        world.assert_whole().await;
        assert_eq!(world.replica_on(1), first);

        world.unlink(OWNER, [1]);
        world
            .until("the log is cut", |world| {
                world.replica_on(1).is_none() && segments_of(&directory_on(world, OWNER)).len() <= 6
            })
            .await;
        world.shared().unlinked.clear();
        world
            .until("it gets a new replica", |world| {
                world.replica_on(1).is_some()
            })
            .await;
        let second = world.replica_on(1);
        world.assert_whole().await;
        assert_eq!(world.replica_on(1), second);
    });
}

#[test]
fn an_owner_without_followers_goes_on_alone_and_they_catch_up_from_its_log() {
    run(3, 9, async |world| {
        let before = world.placement().replicas;
        world.unlink(OWNER, [1, 2]);
        world.await_commits(10).await;
        assert_eq!(
            world
                .placement()
                .replicas
                .values()
                .filter(|copy| copy.role == Role::Learner)
                .count(),
            2
        );
        world.assert_whole().await;
        assert_eq!(world.placement().replicas, before);
    });
}

#[test]
fn the_last_voter_goes_on_when_the_adopter_is_lost_too() {
    run(3, 10, async |world| {
        world.wipe(OWNER).await;
        world.await_commits(10).await;
        world.wipe(adopter(world).expect("an adopter")).await;
        world.await_commits(10).await;
        world.assert_whole().await;
    });
}

#[test]
fn a_store_is_adopted_if_its_owner_dies_just_before_it_promotes_a_learner() {
    run(3, 12, async |world| {
        world.shared().after_proposal = |shared| {
            let (placement, _) = shared.tables.placement(id(OWNER));
            if placement
                .replicas
                .values()
                .any(|copy| copy.role == Role::Joining)
            {
                shared.cut_off.insert(id(OWNER));
                shared.after_proposal = |_| ();
            }
        };
        world.kill(2).await;
        fs::remove_dir_all(directory_on(world, 2)).expect("a directory");
        world.start(2);
        world
            .until("a new replica has caught up", |world| {
                !world.shared().cut_off.is_empty()
            })
            .await;
        world.wipe(OWNER).await;
        world.await_commits(5).await;
        world.assert_whole().await;
    });
}

#[test]
fn a_damaged_adopter_that_is_the_only_voter_hands_its_store_to_a_learner() {
    run(3, 12, async |world| {
        world.kill(OWNER).await;
        world.await_commits(5).await;
        let damaged = adopter(world).expect("an adopter");
        let (replica, other) = (world.placement().leader, 3 - damaged);
        world.kill(other).await;
        let is_alone = |world: &World| !world.placement().has_other_voter(replica, |_| true);
        world.until("the adopter is alone", is_alone).await;
        world.await_commits(5).await;
        let engine =
            lock(&world.nodes[damaged].disk.followers)[&directory_on(world, damaged)].clone();
        engine.is_damaged.store(true, Ordering::Relaxed);
        world.pass(10).await;
        world.assert_whole().await;
        assert!(!world.placement().replicas.contains_key(&replica));
    });
}

#[test]
fn a_replica_that_cannot_be_opened_is_kept_while_its_store_needs_it() {
    run(3, 10, async |world| {
        world.wipe(OWNER).await;
        world.kill(1).await;
        let engines = std::mem::take(&mut *lock(&world.nodes[1].disk.followers));
        world.start(1);
        world.pass(100).await;
        lock(&world.nodes[1].disk.followers).extend(engines);
        world.await_commits(5).await;
        world.assert_whole().await;
    });
}

#[test]
fn replicas_move_to_other_zones_and_away_from_a_node_that_leaves() {
    run(3, 11, async |world| {
        let holders =
            |world: &World| Vec::from_iter((0..5).filter(|node| world.replica_on(*node).is_some()));
        world.add(Some("b"));
        world.add(Some("c"));
        world
            .until("three zones have one each", |world| {
                holders(world) == [0, 3, 4]
            })
            .await;
        world.nodes[4].is_leaving = true;
        world
            .until("the node has handed it on", |world| {
                assert!(
                    world
                        .placement()
                        .replicas
                        .values()
                        .filter(|copy| copy.votes())
                        .count()
                        >= 3
                );
                world.replica_on(4).is_none()
            })
            .await;
        world.assert_whole().await;
    });
}

#[test]
fn a_torn_end_of_the_log_is_cut_off_and_other_damage_is_an_error() -> std::io::Result<()> {
    let directory = Directory::new();
    let (path, rows) = (
        directory.path(),
        Bytes::from(vec![7; SEGMENT_BYTES as usize / 2]),
    );
    let mut writer = LogWriter::new(1, ReplicaLog::create(path, Some(1))?);
    for _ in 2..=5 {
        writer.append_locally(rows.clone()).expect("room");
    }
    let flip = |segment: usize, at: fn(usize) -> usize| {
        let path = &segments_of(path)[segment];
        let mut bytes = fs::read(path)?;
        let at = at(bytes.len());
        bytes[at] ^= 1;
        fs::write(path, bytes)
    };
    let forget_damage = || fs::remove_file(path.join("log/DAMAGED"));
    flip(1, |length| length - 100)?;
    assert!(ReplicaLog::open(path).is_err(), "its end was synced");
    forget_damage()?;
    fs::remove_file(path.join("log/SYNCED"))?;
    assert_eq!(ReplicaLog::open(path)?.read(2..9, u64::MAX)?, vec![rows; 3]);
    flip(0, |length| length - 100)?;
    assert!(ReplicaLog::open(path)?.read(2..9, u64::MAX).is_err());
    forget_damage()?;
    flip(0, |_| 20)?;
    assert!(ReplicaLog::open(path).is_err());
    Ok(())
}
