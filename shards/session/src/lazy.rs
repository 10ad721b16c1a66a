// SPDX-License-Identifier: Apache-2.0
//! A collection that takes one pointer until it is first changed.
//!
//! Most sessions of a large fleet never use most of their queues, and each would take 32 to 56 bytes while empty.

use std::ops::{Deref, DerefMut};

/// A collection with an empty value that all readers can share.
pub(crate) trait Empty: Default + 'static {
    const EMPTY: &'static Self;
}

/// Reads as empty until the first mutable dereference, which allocates. [`Lazy::if_used`] avoids that allocation.
#[derive(Debug)]
pub(crate) struct Lazy<T>(Option<Box<T>>);

impl<T: Empty> Lazy<T> {
    pub(crate) const fn new() -> Self {
        Self(None)
    }

    /// Mutable access that does not allocate.
    #[inline]
    pub(crate) fn if_used(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }

    /// Takes the contents, and frees the allocation.
    pub(crate) fn take_all(&mut self) -> T {
        self.0.take().map_or_else(T::default, |contents| *contents)
    }
}

impl<T: Empty> Deref for Lazy<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::EMPTY)
    }
}

impl<T: Empty> DerefMut for Lazy<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_with(allocate)
    }
}

#[cold]
fn allocate<T: Default>() -> Box<T> {
    Box::default()
}
