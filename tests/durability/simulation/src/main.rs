// SPDX-License-Identifier: Apache-2.0
//! Simulates clusters; see [`corqtt_simulation`].

use std::cell::RefCell;
use std::process::ExitCode;
use std::time::Duration;

use corqtt_port::doubles::Dice;
use corqtt_port::kernel::simulated;

thread_local! {
    static DRAWN: RefCell<Dice> = const { RefCell::new(Dice::new(1)) };
    static DRAWN_FOR_KEYS: RefCell<Dice> = const { RefCell::new(Dice::new(1)) };
}

/// # Safety
/// `buffer` has room for `length` bytes.
unsafe fn draw(dice: &mut Dice, buffer: *mut u8, length: usize) -> isize {
    for at in 0..length {
        // short strings must not repeat, or connection ids would collide
        let roll = dice.roll();
        // SAFETY: `at < length`, and the caller provides `length` bytes.
        unsafe { buffer.add(at).write((roll >> 56) as u8) };
    }
    length as isize
}

/// Replaces the C library's `getrandom`, which seeds hash tables and `select!`, so that a seed always gives the same run.
///
/// # Safety
/// `buffer` has room for `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    // SAFETY: the caller provides `length` bytes.
    DRAWN.with_borrow_mut(|dice| unsafe { draw(dice, buffer, length) })
}

/// Replaces the C library's `syscall`, through which ring draws its keys. QUIC's reaction to a packet that it cannot decrypt
/// depends on them.
///
/// # Safety
/// The arguments suit the system call.
#[cfg(target_env = "gnu")]
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: libc::c_long,
    first: usize,
    second: usize,
    third: usize,
    fourth: usize,
    fifth: usize,
    sixth: usize,
) -> isize {
    type Syscall = unsafe extern "C" fn(libc::c_long, ...) -> isize;
    if number == libc::SYS_getrandom {
        // SAFETY: the first two arguments of that call are a buffer and its length.
        return DRAWN_FOR_KEYS
            .with_borrow_mut(|dice| unsafe { draw(dice, first as *mut u8, second) });
    }
    // SAFETY: glibc defines the function with this type, and the arguments are the caller's.
    unsafe {
        let real = libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr());
        let real = std::mem::transmute::<*mut libc::c_void, Syscall>(real);
        real(number, first, second, third, fourth, fifth, sixth)
    }
}

/// Replaces the C library's `clock_gettime`, so that [`std::time`] follows the clocks of the node whose turn it is. quinn puts the
/// wall clock's time into its tokens.
///
/// # Safety
/// `time` may be written.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> i32 {
    let simulated_ns = simulated::clocks().and_then(|clocks| match clock {
        libc::CLOCK_MONOTONIC => Some(clocks.boottime_ns),
        libc::CLOCK_REALTIME => Some(clocks.wall_ns),
        _ => None,
    });
    match simulated_ns {
        Some(ns) => {
            let now = Duration::from_nanos(ns);
            let (tv_sec, tv_nsec) = (now.as_secs() as _, now.subsec_nanos().into());
            // SAFETY: the caller provides `time`.
            unsafe { time.write(libc::timespec { tv_sec, tv_nsec }) };
            0
        }
        // SAFETY: the arguments are the caller's, and the system call takes the same.
        None => unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as i32 },
    }
}

fn main() -> ExitCode {
    corqtt_simulation::main()
}
