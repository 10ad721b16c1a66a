// SPDX-License-Identifier: Apache-2.0
//! quinn's Tokio runtime, with timers that do not fire at a deadline that was postponed.
//!
//! `Sleep::reset` leaves a postponed timer at its old place in Tokio's wheel. Each request sets an ACK timer and a probe timer and
//! then cancels both, so a quiet link would wake its thread twice more for nothing.

use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::time::{Sleep, sleep_until};

#[derive(Debug)]
pub(crate) struct LinkRuntime;

impl Runtime for LinkRuntime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer(Box::pin(sleep_until(deadline.into()))))
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

#[derive(Debug)]
struct Timer(Pin<Box<Sleep>>);

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        self.0.set(sleep_until(deadline.into()));
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.0.as_mut(), context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use tokio::runtime::Handle;

    use super::*;

    #[tokio::test]
    async fn postponed_timers_do_not_wake_the_thread() {
        let after = |ms| Instant::now() + Duration::from_millis(ms);
        let mut timers = Vec::from_iter((1..=20).map(|n| LinkRuntime.new_timer(after(5 * n))));
        for timer in &mut timers {
            // only a timer that was polled is in the wheel
            _ = poll_fn(|context| Poll::Ready(timer.as_mut().poll(context))).await;
            timer.as_mut().reset(after(3_600_000));
        }
        let deadline = after(110);
        timers[0].as_mut().reset(deadline);
        poll_fn(|context| timers[0].as_mut().poll(context)).await;
        assert!(Instant::now() >= deadline);
        let parks = Handle::current().metrics().worker_park_count(0);
        assert!(parks < 6, "the thread was parked {parks} times");
    }
}
