// SPDX-License-Identifier: Apache-2.0
//! The index's assertions fire where a message would be lost, and not for a batch that is applied twice.

use super::*;

/// The operations for a session with one queued message, whose body has the id 1.
fn one_message() -> Vec<Op> {
    vec![
        session("client", u32::MAX),
        enqueued("client", 1, large_message("topic"), None),
    ]
}

fn store_with_one_message() -> Reopened {
    let mut store = Reopened::new(StorageWay::Redb);
    store.keep(one_message());
    store
}

fn assert_matches(mut store: Reopened) {
    let idle = store.open();
    idle.index.assert_matches(idle.engine);
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "were not sealed")]
fn a_commit_may_not_leave_out_the_changes_to_queues() {
    let mut store = store_with_one_message();
    let (idle, mut writes) = (store.open(), WriteBatch::default());
    let mut edit = idle.index.edit(idle.engine, &mut writes);
    edit.apply(&dequeued("client", 1)).expect("it applies");
    idle.index.committed(writes);
}

#[test]
#[should_panic(expected = "0 of 1 messages can be read")]
fn a_missing_body_is_noticed() {
    let mut store = store_with_one_message();
    store.damage((Table::Bodies, &id(1).to_bytes(), None));
    assert_sound(store.open().engine);
}

#[test]
#[should_panic(expected = "messages: 2")]
fn an_uncounted_queue_is_noticed() {
    let mut store = store_with_one_message();
    let (_, record) = rows(store.open().engine, Table::Queues).remove(0);
    store.damage((Table::Queues, b"other", Some(&record)));
    assert_matches(store);
}

#[test]
#[should_panic(expected = "is not in the index")]
fn an_unindexed_intent_to_retain_is_noticed() {
    let mut store = store_with_one_message();
    let intent = IntentRecord {
        retained: Some(corqtt_topics::Stamp { time: 1, origin: 0 }),
        ..intent(9)
    };
    let row = rows::encode(&rows::IntentRow::new(None, &intent));
    store.damage((Table::Intents, &id(9).to_bytes(), Some(&row)));
    assert_matches(store);
}

/// The writer applies a batch again if its sync failed, although the rows may be on disk.
#[test]
fn a_repeated_batch_leaves_no_body_behind() {
    let mut store = store_with_one_message();
    store.keep(one_message().split_off(1));
    assert_eq!(store.open().index.queues.messages, 1);
    store.keep(vec![dequeued("client", 1)]);
    assert_eq!(store.count(Table::Bodies), 0);
    assert_eq!(messages_of(&store.restored(), "client"), []);
}
