// SPDX-License-Identifier: Apache-2.0
//! The index's assertions fire where a message would be lost, and not for a batch that is applied twice.

use super::*;

/// The operations for a session with one queued message, whose id is 1.
fn one_message() -> Vec<Op> {
    vec![
        session("client", u32::MAX),
        enqueued("client", 1, message("topic", None), None),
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
#[should_panic(expected = "is removed with 1 references")]
fn a_commit_may_not_remove_a_queued_body() {
    let mut store = store_with_one_message();
    let mut writes = WriteBatch::default();
    writes.remove(Table::Bodies, &id(1).to_bytes());
    store.open().commit(writes).expect("a commit");
}

#[test]
#[should_panic(expected = "has references but no body")]
fn a_missing_body_is_noticed() {
    let mut store = store_with_one_message();
    store.damage((Table::Bodies, &id(1).to_bytes(), None));
    assert_matches(store);
}

#[test]
#[should_panic(expected = "but the index counts 1")]
fn an_uncounted_queue_row_is_noticed() {
    let mut store = store_with_one_message();
    let (_, row) = rows(store.open().engine, Table::Queue).remove(0);
    let key = rows::client_key("client", &2_u64.to_be_bytes());
    store.damage((Table::Queue, &key, Some(&row)));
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
fn a_repeated_batch_leaves_a_body_only_until_the_next_restore() {
    let mut store = store_with_one_message();
    store.keep(one_message().split_off(1));
    store.keep(vec![dequeued("client", 1)]);
    assert_eq!(store.count(Table::Bodies), 1);
    assert_eq!(messages_of(&store.restored(), "client"), []);
    assert_eq!(store.count(Table::Bodies), 0);
}
