// SPDX-License-Identifier: Apache-2.0
//! Receives from a mailbox in a Tokio task.

use std::io;
use std::os::fd::{AsRawFd, RawFd};

use corqtt_port::mailbox::{self, Receiver, Sender};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A mailbox's receiver, registered with the Tokio runtime.
#[derive(Debug)]
pub struct Polled<T>(AsyncFd<Watched<T>>);

#[derive(Debug)]
struct Watched<T>(Receiver<T>);

impl<T> AsRawFd for Watched<T> {
    fn as_raw_fd(&self) -> RawFd {
        self.0.fd().expect("made by polled").as_raw_fd()
    }
}

impl<T> Polled<T> {
    /// Creates a mailbox whose receiver is registered with the current runtime.
    ///
    /// # Errors
    /// When the process has no file descriptor left.
    pub fn mailbox() -> io::Result<(Sender<T>, Self)> {
        let (sender, receiver) = mailbox::polled()?;
        Ok((sender, Self::new(receiver)?))
    }

    /// Registers a receiver from [`mailbox::polled`] with the current runtime.
    ///
    /// # Errors
    /// When the runtime cannot register the mailbox's file descriptor.
    pub(crate) fn new(receiver: Receiver<T>) -> io::Result<Self> {
        // SAFETY: the descriptor is the mailbox's eventfd, which lives in the receiver and is never replaced. The `AsyncFd`
        // owns the receiver.
        let watched =
            unsafe { AsyncFd::register_with_interest(Watched(receiver), Interest::READABLE) };
        Ok(Self(watched?))
    }

    /// Appends all waiting messages to `into`.
    pub fn take(&self, into: &mut Vec<T>) {
        let Watched(receiver) = self.0.get_ref();
        receiver.disarm();
        receiver.drain(into);
    }

    /// Waits until the mailbox may have messages. Spurious wake-ups are possible.
    pub async fn wait(&self) {
        if !self.0.get_ref().0.arm() {
            return;
        }
        match self.0.readable().await {
            // readiness is edge-triggered: each wake-up is a new event, so the eventfd's counter need not be read
            Ok(mut ready) => ready.clear_ready(),
            // the runtime is shutting down, and drops this task
            Err(_) => std::future::pending().await,
        }
    }
}

/// Calls `handle` for each message of a mailbox from [`mailbox::polled`], in order, until the runtime shuts down.
///
/// # Errors
/// When the runtime cannot register the mailbox's file descriptor.
pub async fn each<T>(receiver: Receiver<T>, mut handle: impl FnMut(T)) -> io::Result<()> {
    let mailbox = Polled::new(receiver)?;
    let mut taken = Vec::new();
    loop {
        mailbox.take(&mut taken);
        taken.drain(..).for_each(&mut handle);
        // let the thread's other tasks run, even if the mailbox is never empty
        tokio::task::yield_now().await;
        mailbox.wait().await;
    }
}
