// SPDX-License-Identifier: Apache-2.0
//! Plays another thread's step in the middle of a shard's turn, at a place where the shard calls no port but allocates.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// The size of the allocation that is interrupted, or 0. It has no destructor, so the allocator can always read it.
    static AT_BYTES: Cell<usize> = const { Cell::new(0) };
    static STEP: Cell<Option<Box<dyn FnOnce()>>> = const { Cell::new(None) };
}

/// Runs `work`, and `step` just before this thread's first allocation of exactly `bytes` in it. `step` must not panic.
pub(super) fn at_allocation(bytes: usize, step: impl FnOnce() + 'static, work: impl FnOnce()) {
    STEP.set(Some(Box::new(step)));
    AT_BYTES.set(bytes);
    work();
    assert_eq!(AT_BYTES.replace(0), 0, "no allocation had that size");
}

struct Interrupting;

#[global_allocator]
static ALLOCATOR: Interrupting = Interrupting;

// SAFETY: every call goes to `System` unchanged. A step runs outside `System`, and does not unwind.
unsafe impl GlobalAlloc for Interrupting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() == AT_BYTES.get() {
            AT_BYTES.set(0);
            if let Some(step) = STEP.take() {
                step();
            }
        }
        // SAFETY: the caller's contract is that of `System`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: as in `alloc`, and `System` has allocated `block`.
        unsafe { System.realloc(block, layout, bytes) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as in `realloc`.
        unsafe { System.dealloc(block, layout) }
    }
}
