// SPDX-License-Identifier: Apache-2.0
//! Simulates clusters; see [`corqtt_simulation`].

use std::cell::Cell;
use std::process::ExitCode;

thread_local! {
    static DRAWN: Cell<u64> = const { Cell::new(0) };
}

/// Replaces the C library's `getrandom`, which seeds hash tables and `select!`, so that a seed always gives the same run.
///
/// # Safety
/// `buffer` has room for `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    for at in 0..length {
        // a Weyl sequence; it need not be unpredictable
        let next = DRAWN.get().wrapping_add(0x9E37_79B9_7F4A_7C15);
        DRAWN.set(next);
        // SAFETY: `at < length`, and the caller provides `length` bytes.
        unsafe { buffer.add(at).write((next >> 56) as u8) };
    }
    length as isize
}

fn main() -> ExitCode {
    corqtt_simulation::main()
}
