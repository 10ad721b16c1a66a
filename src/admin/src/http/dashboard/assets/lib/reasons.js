// SPDX-License-Identifier: Apache-2.0
// What the broker's reasons for dropping a message mean.

const DROPS = new Map([
  ['expired', 'their expiry interval passed before delivery'],
  ['too-large', "they exceed the subscriber's Maximum Packet Size"],
  ['offline', 'they have QoS 0 and the subscriber is not connected'],
  ['out-buffer', 'they have QoS 0 and the subscriber reads too slowly'],
  ['writes-pending', 'they have QoS 0 and the subscriber reads too slowly'],
  ['queue-full-oldest', "a session's queue was full"],
  ['queue-full-new', "a session's queue was full"],
  ['queue-full-rejected', "a session's queue was full"],
  ['memory-max', 'the broker reached its memory limit'],
  ['session-ended', 'a session ended with messages queued or in flight'],
  ['refused-by-client', 'the subscriber answered with an error code'],
  ['store-full', 'the store had no room'],
  ['lane-full', 'the backlog to another shard or node was full'],
  ['not-authorized', "the subscriber's rules forbid it to read the topic"],
  ['outbox-full', "the outbox for the subscriber's node was full"],
  ['outbox-refused', "they came from an outbox, and the peer's queue or store was full"],
  ['node-removed', 'they were in the outbox for a node that was removed'],
  ['purged', 'an operator purged a queue'],
  ['stranded', 'their session was replaced while its node was unreachable'],
]);

/** @param {string} reason completes "Messages were dropped because" */
export const dropMeaning = (reason) => DROPS.get(reason);
