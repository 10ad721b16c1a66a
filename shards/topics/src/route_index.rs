// SPDX-License-Identifier: Apache-2.0
//! One index for a whole node that says which shards and peers subscribe to each plain filter.
//!
//! The index is a hash table keyed by the filter's text, beside a list of the wildcard [shapes](Shape) in use. For each
//! shape, a look-up builds the one filter that would match the topic, and probes for that text: the topic `a/b` and the shape
//! of `x/+` give `a/+`. The texts are compared, so hash collisions change no result.
//!
//! Readers take no lock. A writer locks one of the table's stripes, and changes records in place with atomic stores. A stripe
//! that is full or mostly unused is rebuilt and swapped in; the old one is freed when its last look-up ends.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use corqtt_codec::TopicFilter;

use crate::hash::{TextHash, mix};
use crate::interest::{Interest, ShardId, Want};
use crate::stream_set::StreamSet;

mod reader;
mod shape;
mod stripe;
mod table;

pub use reader::RouteReader;
use shape::Shape;
use stripe::Stripe;
use table::{Key, Members, Table};

/// The table is split into this many stripes, so that writers seldom need the same lock and a rebuild copies little.
const STRIPES: usize = 256;
/// The most wildcard shapes at a time, and so the most probes of a look-up beside the one for the topic itself.
const SHAPES_MAX: usize = 64;

/// Which streams want each plain filter. All shards of a node and its cluster thread share one index.
///
/// Each shard writes its own interest, the cluster thread that of the peers. Shards read through a [`RouteReader`].
#[derive(Debug)]
pub struct RouteIndex {
    hash: TextHash,
    layout: ArcSwap<Layout>,
    /// How many changes are complete.
    version: Padded<AtomicU64>,
    /// A bit for each shard with retained messages in transit, see [`Self::retaining`].
    retaining: Padded<AtomicU64>,
    /// The number of records with subscribers whose filter a look-up may miss, because its shape could not be listed.
    uncovered: Padded<AtomicUsize>,
    stripes: Box<[Padded<Mutex<Stripe>>]>,
    /// For each of the layout's shapes, how many stripes use it. The lock also serialises changes of the layout, and is taken
    /// after a stripe's.
    shape_uses: Padded<Mutex<Vec<usize>>>,
    /// The estimated memory for each shard's filters, and last for those of all peers.
    bytes: Box<[Padded<AtomicUsize>]>,
}

/// The shapes and tables that look-ups read. A look-up uses the same layout from start to end.
#[derive(Clone, Debug)]
struct Layout {
    shapes: Vec<Shape>,
    /// One for each stripe.
    tables: [Arc<Table>; STRIPES],
}

/// A value in cache lines of its own.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Padded<T>(T);

fn lock<T>(mutex: &Padded<Mutex<T>>) -> MutexGuard<'_, T> {
    // a panic ends the process, so nobody goes on with half a change
    mutex.0.lock().unwrap_or_else(PoisonError::into_inner)
}

impl RouteIndex {
    /// An empty index for a node with `shards` shards. `hash_seed` must be secret from clients.
    ///
    /// # Panics
    /// Unless there are 1 to 64 shards.
    #[must_use]
    pub fn new(shards: u8, hash_seed: u64) -> Self {
        assert!((1..=64).contains(&shards), "a node has 1 to 64 shards");
        let empty = Arc::new(Table::new(0, 0));
        let stripe = |_| Padded(Mutex::new(Stripe::new(empty.clone())));
        Self {
            hash: TextHash::new(hash_seed),
            layout: ArcSwap::from_pointee(Layout {
                shapes: Vec::new(),
                tables: std::array::from_fn(|_| empty.clone()),
            }),
            version: Padded::default(),
            retaining: Padded::default(),
            uncovered: Padded::default(),
            stripes: (0..STRIPES).map(stripe).collect(),
            shape_uses: Padded::default(),
            bytes: (0..=shards).map(|_| Padded::default()).collect(),
        }
    }

    /// Records the interest of a shard or peer. If this returns true, every look-up that begins afterwards sees the interest.
    ///
    /// Returns false if look-ups do not cover the filter, such as a shared one, or one with a new shape while `SHAPES_MAX`
    /// shapes are in use. The caller then gives the interest to every shard's [`Partition`](crate::Partition). The answer for
    /// a filter stays the same for as long as `from` wants it, so the partitions that were told of an interest are also told
    /// of its end.
    #[must_use]
    pub fn apply(&self, from: ShardId, interest: &Interest) -> bool {
        let (Want::Plain { any, persistent }, Ok(filter)) = (
            interest.want,
            TopicFilter::parse_qualified(&interest.filter),
        ) else {
            return false;
        };
        let key = self.key(filter.filter().as_bytes());
        let mut stripe = lock(&self.stripes[key.stripe()]);
        let found = stripe.table().find(key, Members::block_of(from));
        let before = found.map_or(Members::NONE, |at| stripe.table().members(at));
        let after = before.with(from, any, persistent);
        if before.is_empty() && after.is_empty() {
            return true;
        }
        let at = found.unwrap_or_else(|| {
            if stripe.make_room(key) {
                self.swap_table(key, &stripe);
            }
            stripe.append(key, Members::block_of(from))
        });
        if before.is_empty() {
            let is_covered = !filter.has_wildcard()
                || Shape::of(filter).is_some_and(|shape| self.acquire_shape(&mut stripe, shape));
            stripe.revive(at, is_covered);
            if !is_covered {
                self.uncovered.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let is_covered = stripe.table().is_covered(at);
        let version = self.version.0.load(Ordering::SeqCst) + 1;
        stripe.table().set_members(at, after, version);
        if after.is_empty() {
            if !is_covered {
                self.uncovered.0.fetch_sub(1, Ordering::Relaxed);
            } else if filter.has_wildcard()
                && let Some(shape) = Shape::of(filter)
            {
                self.release_shape(&mut stripe, shape);
            }
            if stripe.bury(at) {
                self.swap_table(key, &stripe);
            }
        }
        drop(stripe);
        let bytes = &self.bytes[usize::from(from.0).min(self.bytes.len() - 1)].0;
        if any && !before.contains(from) {
            bytes.fetch_add(stripe::memory_bytes(key), Ordering::Relaxed);
        } else if !any && before.contains(from) {
            bytes.fetch_sub(stripe::memory_bytes(key), Ordering::Relaxed);
        }
        self.version.0.fetch_add(1, Ordering::SeqCst);
        is_covered
    }

    /// The shards that may have matched a retained message before the caller's last [`Self::apply`], while the shard that
    /// stores the topic may not have the message yet. Unless a new subscription waits for these shards, it could get the
    /// message neither live nor as a retained message.
    ///
    /// The publishing shard sets its bit before it reads `version`, and the subscribing shard reads the bits after it has
    /// raised `version`. All four accesses are sequentially consistent, so at least one shard sees the other's write.
    #[must_use]
    pub fn retaining(&self) -> StreamSet {
        StreamSet::from_bits(self.retaining.0.load(Ordering::SeqCst))
    }

    /// The part of the index's estimated memory that counts for a shard: its own filters, and an equal part of the peers'.
    #[must_use]
    pub fn memory_bytes(&self, shard: ShardId) -> usize {
        let shards = self.bytes.len() - 1;
        let bytes = |at: usize| self.bytes[at].0.load(Ordering::Relaxed);
        bytes(usize::from(shard.0)) + bytes(shards) / shards
    }

    /// Cursors of [`Self::list`] are below this one.
    pub const CURSOR_END: u64 = (STRIPES as u64) << u32::BITS;

    /// The next few filters that a stream in `among` wants, from the cursor `from` on; 0 is the beginning. Returns the cursor
    /// to continue with, which is [`Self::CURSOR_END`] at the end.
    ///
    /// The filters come in the order of their hashes, so a cursor stays valid while filters come and go.
    #[must_use]
    pub fn list(&self, from: u64, among: StreamSet) -> (Vec<String>, u64) {
        if from >= Self::CURSOR_END {
            return (Vec::new(), Self::CURSOR_END);
        }
        let layout = self.layout.load();
        let (filters, tags) = layout.tables[(from >> u32::BITS) as usize].list(from as u32, among);
        (filters, from + tags)
    }

    #[inline]
    fn key<'a>(&self, filter: &'a [u8]) -> Key<'a> {
        Key::new(filter, mix(self.hash.of_bytes(filter)))
    }

    /// Counts one more filter of this shape. Returns false if the shape is new and there is no room for it.
    fn acquire_shape(&self, stripe: &mut Stripe, shape: Shape) -> bool {
        if !stripe.has_shape(shape) {
            let mut uses = lock(&self.shape_uses);
            match self.position(shape) {
                Some(at) => uses[at] += 1,
                None if uses.len() == SHAPES_MAX => return false,
                None => {
                    uses.push(1);
                    self.change_layout(&uses, |layout| layout.shapes.push(shape));
                }
            }
        }
        stripe.add_shape(shape);
        true
    }

    fn release_shape(&self, stripe: &mut Stripe, shape: Shape) {
        stripe.remove_shape(shape);
        if stripe.has_shape(shape) {
            return;
        }
        let mut uses = lock(&self.shape_uses);
        let at = self.position(shape).expect("a shape in use is listed");
        uses[at] -= 1;
        if uses[at] == 0 {
            uses.swap_remove(at);
            self.change_layout(&uses, |layout| {
                layout.shapes.swap_remove(at);
            });
        }
    }

    fn position(&self, shape: Shape) -> Option<usize> {
        let layout = self.layout.load();
        layout.shapes.iter().position(|known| *known == shape)
    }

    /// Gives the readers the rebuilt table of the key's stripe.
    fn swap_table(&self, key: Key<'_>, stripe: &Stripe) {
        self.change_layout(&lock(&self.shape_uses), |layout| {
            layout.tables[key.stripe()] = stripe.table().clone();
        });
    }

    fn change_layout(
        &self,
        _locked: &MutexGuard<'_, Vec<usize>>,
        change: impl FnOnce(&mut Layout),
    ) {
        let mut layout = Layout::clone(&self.layout.load());
        change(&mut layout);
        self.layout.store(Arc::new(layout));
    }
}

#[cfg(test)]
mod tests;
