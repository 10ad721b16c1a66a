// SPDX-License-Identifier: Apache-2.0
//! The trait through which a program adds behaviour of its own.

use std::cell::Cell;
use std::future::ready;

use corqtt_auth::{Authentication, Login};
use corqtt_shards::hooks::{Action, ClientInfo, Decision, Publish, Refusal};

use super::client::Client;
use super::event::Event;

thread_local! {
    static HAS_RUN_DEFAULT: Cell<bool> = const { Cell::new(false) };
}

/// Whether `call` reaches a method of the program's own, and not an asynchronous default.
pub(super) fn is_implemented(call: impl FnOnce()) -> bool {
    HAS_RUN_DEFAULT.set(false);
    call();
    !HAS_RUN_DEFAULT.get()
}

/// Logins, checks and reactions of your own. Every method has a default that changes nothing.
///
/// Each shard gets a clone, and so do the threads for logins and for events. Put what they share into an `Arc`.
///
/// Write `authenticate` and `on_event` as `async fn`. They run on a Tokio runtime with one thread, and must not block it. To learn
/// whether you have written them, the broker calls each once with empty values, and drops the future without polling it.
///
/// Where panics unwind, one in a hook refuses that request, and the instance is used on.
#[expect(unused_variables, reason = "the names document the parameters")]
pub trait Hooks: Clone + Send + 'static {
    /// Decides about a CONNECT, as the first auth source. Writing this method turns authentication on.
    ///
    /// Many calls run at once. One that takes more than 5 s refuses its client with 0x88.
    fn authenticate(&self, login: Login) -> impl Future<Output = Authentication> {
        HAS_RUN_DEFAULT.set(true);
        ready(Authentication::Unknown)
    }

    /// May forbid a topic or a filter that the client's rules allow. It runs on the shard, so it must not wait for anything.
    ///
    /// # Errors
    /// The refusal that the client gets.
    fn authorize(
        &mut self,
        client: &ClientInfo<'_>,
        action: Action,
        topic: &str,
    ) -> Result<(), Refusal> {
        Ok(())
    }

    /// Sees each message once, after the rules and `authorize` have allowed it. It runs on the shard, so it must not wait for
    /// anything, not even for a [`Client`].
    fn on_publish(&mut self, message: &Publish<'_>) -> Decision {
        Decision::Allow
    }

    /// Gets the connects, disconnects and subscriptions, one at a time, and each client's in order. The broker does not wait for
    /// it: above 64 MiB of waiting events, some are dropped and counted.
    fn on_event(&mut self, event: Event) -> impl Future<Output = ()> {
        HAS_RUN_DEFAULT.set(true);
        ready(())
    }

    /// Called once when the broker has started, with a client to keep or to give to a thread.
    fn on_start(&mut self, client: Client) {}
}
