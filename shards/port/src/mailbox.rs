// SPDX-License-Identifier: Apache-2.0
//! The mailbox of one thread. Many senders push messages, and the one receiver takes all of them at once. A batch costs one
//! wake-up, and none while the receiver is awake.
//!
//! The lock is held for one push, or to take one batch. A mailbox never refuses a message. Instead each sender has to bound
//! what it has outstanding, for example by waiting for cumulative acks or by sending only answers.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use crate::locks::lock;
use rustix::event::{EventfdFlags, eventfd};

/// How a receiver is woken.
#[derive(Debug)]
enum Waker {
    /// For a thread that waits in epoll, such as a shard.
    Eventfd(OwnedFd),
    /// For a thread that waits only for its mailbox.
    Condvar(Condvar),
}

#[derive(Debug)]
struct Shared<T> {
    inbox: Mutex<Vec<T>>,
    /// The receiver waits, or is about to: the next push wakes it.
    armed: AtomicBool,
    /// The receiver is gone.
    closed: AtomicBool,
    waker: Waker,
}

impl<T> Shared<T> {
    fn inbox(&self) -> MutexGuard<'_, Vec<T>> {
        // a push or swap cannot leave the vector half changed
        lock(&self.inbox)
    }

    /// Wakes the receiver if it is armed. A condition variable loses a notification that comes before the wait, so its
    /// caller passes the lock. That is released first, or the receiver would wake up only to wait for it.
    fn wake(&self, inbox: Option<MutexGuard<'_, Vec<T>>>) {
        let is_armed = self.armed.swap(false, Ordering::AcqRel);
        drop(inbox);
        if is_armed {
            match &self.waker {
                // the counter cannot overflow: it is written once per arming
                Waker::Eventfd(fd) => {
                    let _ = rustix::io::write(fd, &1u64.to_ne_bytes());
                }
                Waker::Condvar(condvar) => condvar.notify_one(),
            }
        }
    }
}

/// The sending side; cheap to clone.
#[derive(Debug)]
pub struct Sender<T>(Arc<Shared<T>>);

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// The receiving side; one per mailbox.
#[derive(Debug)]
pub struct Receiver<T>(Arc<Shared<T>>);

/// Creates a mailbox whose receiver waits in epoll for [`Receiver::fd`].
///
/// # Errors
/// When no eventfd can be created, for example because the process has no file descriptor left.
pub fn polled<T>() -> rustix::io::Result<(Sender<T>, Receiver<T>)> {
    let fd = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?;
    Ok(with(Waker::Eventfd(fd)))
}

/// Creates a mailbox whose receiver blocks in [`Receiver::wait`].
#[must_use]
pub fn blocking<T>() -> (Sender<T>, Receiver<T>) {
    with(Waker::Condvar(Condvar::new()))
}

fn with<T>(waker: Waker) -> (Sender<T>, Receiver<T>) {
    let shared = Arc::new(Shared {
        inbox: Mutex::new(Vec::new()),
        armed: AtomicBool::new(false),
        closed: AtomicBool::new(false),
        waker,
    });
    (Sender(shared.clone()), Receiver(shared))
}

impl<T> Sender<T> {
    /// Pushes one message. It is dropped if the receiver is gone.
    pub fn push(&self, message: T) {
        if self.0.closed.load(Ordering::Acquire) {
            return;
        }
        let mut inbox = self.0.inbox();
        inbox.push(message);
        self.0.wake(Some(inbox));
    }

    /// Pushes one message without waking the receiver, which finds the message when it next wakes up.
    pub fn push_quietly(&self, message: T) {
        if !self.0.closed.load(Ordering::Acquire) {
            self.0.inbox().push(message);
        }
    }

    /// Wakes the receiver for the messages of [`Self::push_quietly`].
    pub fn wake(&self) {
        let inbox = matches!(self.0.waker, Waker::Condvar(_)).then(|| self.0.inbox());
        self.0.wake(inbox);
    }
}

impl<T> Receiver<T> {
    /// Moves all waiting messages to the end of `into`.
    pub fn drain(&self, into: &mut Vec<T>) {
        let mut inbox = self.0.inbox();
        if into.is_empty() {
            std::mem::swap(&mut *inbox, into);
        } else {
            into.append(&mut inbox);
        }
    }

    /// Announces that the receiver is about to sleep, so that the next push wakes it. Returns false if a message is already
    /// waiting; the receiver must not sleep then.
    #[must_use]
    pub fn arm(&self) -> bool {
        self.0.armed.store(true, Ordering::SeqCst);
        let empty = self.0.inbox().is_empty();
        if !empty {
            self.0.armed.store(false, Ordering::SeqCst);
        }
        empty
    }

    /// Takes all messages, and leaves the mailbox armed. Its receiver then needs to look at it only when it is woken.
    #[must_use]
    pub fn take_and_arm(&self) -> Vec<T> {
        let mut taken = Vec::new();
        while !self.arm() {
            self.drain(&mut taken);
        }
        taken
    }

    /// The receiver is awake: pushes need not wake it.
    pub fn disarm(&self) {
        self.0.armed.store(false, Ordering::SeqCst);
    }

    /// The eventfd that a push signals to wake the receiver. Watch it edge-triggered. `None` for a [`blocking`] mailbox.
    #[must_use]
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        match &self.0.waker {
            Waker::Eventfd(fd) => Some(fd.as_fd()),
            Waker::Condvar(_) => None,
        }
    }

    /// Blocks until a message arrives or the timeout `deadline` has passed, then takes all messages. Only a [`blocking`]
    /// mailbox blocks.
    pub fn wait(&self, into: &mut Vec<T>, deadline: Option<std::time::Duration>) {
        let Waker::Condvar(condvar) = &self.0.waker else {
            return self.drain(into);
        };
        if let Some(process) = crate::simulation::process() {
            let began = std::time::Instant::now();
            process.park();
            while self.0.inbox().is_empty() && deadline.is_none_or(|limit| began.elapsed() < limit)
            {
                process.park();
            }
            return self.drain(into);
        }
        // `armed` is set under the lock, so a concurrent push sees it. It is set again after each wake-up, because the late
        // wake-up for a message that was already taken clears it.
        let waiting = |inbox: &mut Vec<T>| {
            let empty = inbox.is_empty();
            self.0.armed.store(empty, Ordering::SeqCst);
            empty
        };
        let inbox = self.0.inbox();
        let mut inbox = match deadline {
            Some(limit) => {
                condvar
                    .wait_timeout_while(inbox, limit, waiting)
                    .unwrap_or_else(PoisonError::into_inner)
                    .0
            }
            None => condvar
                .wait_while(inbox, waiting)
                .unwrap_or_else(PoisonError::into_inner),
        };
        self.0.armed.store(false, Ordering::SeqCst);
        into.append(&mut inbox);
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.0.closed.store(true, Ordering::Release);
        self.0.inbox().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_armed_receiver_is_woken_once() {
        let (sender, receiver) = polled().expect("an eventfd");
        assert!(receiver.arm());
        sender.push(1);
        sender.push(2);
        let mut counter = [0u8; 8];
        let fd = receiver.fd().expect("made by polled");
        assert_eq!(rustix::io::read(fd, &mut counter), Ok(8));
        assert_eq!(u64::from_ne_bytes(counter), 1);
        let mut all = Vec::new();
        receiver.drain(&mut all);
        assert_eq!(all, [1, 2]);
    }

    #[test]
    fn arming_fails_while_something_is_there() {
        let (sender, receiver) = polled().expect("an eventfd");
        sender.push(1);
        assert!(!receiver.arm());
    }

    #[test]
    fn every_message_of_many_senders_arrives_in_their_order() {
        let (sender, receiver) = blocking();
        let threads: Vec<_> = (0..4u32)
            .map(|who| {
                let sender = sender.clone();
                std::thread::spawn(move || (0..10_000u32).for_each(|n| sender.push((who, n))))
            })
            .collect();
        let mut next = [0u32; 4];
        let mut batch = Vec::new();
        while next.iter().sum::<u32>() < 40_000 {
            receiver.wait(&mut batch, None);
            for (who, n) in batch.drain(..) {
                assert_eq!(n, next[who as usize]);
                next[who as usize] += 1;
            }
        }
        threads
            .into_iter()
            .for_each(|thread| thread.join().expect("a sender"));
    }

    #[test]
    fn a_late_wake_up_does_not_hide_the_next_push() {
        let (sender, receiver) = blocking();
        let waiter = std::thread::spawn(move || {
            let mut batch = Vec::new();
            receiver.wait(&mut batch, None);
            batch
        });
        // imitate the late wake-up for a message that was already taken, once the receiver waits again
        while !sender.0.armed.load(Ordering::SeqCst) {
            std::thread::yield_now();
        }
        sender.wake();
        while !sender.0.armed.load(Ordering::SeqCst) {
            std::thread::yield_now();
        }
        sender.push(7);
        assert_eq!(waiter.join().expect("the waiter"), [7]);
    }

    #[test]
    fn a_wait_ends_at_its_deadline() {
        let (_sender, receiver) = blocking::<u8>();
        let timeout = std::time::Duration::from_millis(20);
        let (done, outcome) = std::sync::mpsc::channel();
        // on a thread, so that a wait that never ends fails the test instead of hanging it
        std::thread::spawn(move || {
            let (began, mut batch) = (std::time::Instant::now(), Vec::new());
            receiver.wait(&mut batch, Some(timeout));
            done.send((began.elapsed(), batch))
        });
        let (waited, batch) = outcome
            .recv_timeout(std::time::Duration::from_secs(30))
            .expect("the wait ends without a push");
        assert!(waited >= timeout, "the wait ended after {waited:?}");
        assert!(batch.is_empty());
    }
}
