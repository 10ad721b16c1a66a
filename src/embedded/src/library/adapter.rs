// SPDX-License-Identifier: Apache-2.0
//! Fits a program's [`Hooks`] to the threads that call them, and catches their panics.

use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use corqtt_auth::{Authentication, Login, LoginHook};
use corqtt_events::EventHook;
use corqtt_port::bridge;
use corqtt_port::kernel::boottime_ns;
use corqtt_shards::hooks::{
    Action, ClientInfo, Decision, Hook, HookMonitor, Publish, Refusal, ShardHooks,
};
use futures_util::future::LocalBoxFuture;

use super::event::Event;
use super::hooks::{Hooks, is_written};
use crate::wiring::HookSet;

const PANICKED: &str = "the hook has panicked";

pub(super) fn hook_set<H: Hooks>(hooks: H) -> HookSet {
    let adapter = Adapter {
        hooks,
        monitor: Arc::default(),
    };
    let (has_login, has_events) = (is_written(H::authenticate), is_written(H::on_event));
    HookSet {
        monitor: adapter.monitor.clone(),
        login: has_login.then(|| Box::new(adapter.clone()) as _),
        events: has_events.then(|| Box::new(adapter.clone()) as _),
        of_shard: Box::new(move || Box::new(adapter.clone())),
    }
}

#[derive(Clone)]
struct Adapter<H> {
    hooks: H,
    monitor: Arc<HookMonitor>,
}

impl<H> fmt::Debug for Adapter<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::any::type_name::<H>())
    }
}

impl<H: Hooks> ShardHooks for Adapter<H> {
    #[inline(always)]
    fn authorize(
        &mut self,
        client: &ClientInfo<'_>,
        action: Action,
        topic: &str,
    ) -> Option<Box<Refusal>> {
        let call = || {
            self.hooks
                .authorize(client, action, topic)
                .err()
                .map(Box::new)
        };
        self.monitor
            .catch(Hook::Authorize, call)
            .unwrap_or_else(|| Some(Box::new(Refusal::other(PANICKED))))
    }

    #[inline(always)]
    fn on_publish(&mut self, message: &Publish<'_>) -> Option<Box<Decision>> {
        let call = || match self.hooks.on_publish(message) {
            Decision::Allow => None,
            other => Some(Box::new(other)),
        };
        self.monitor
            .catch(Hook::OnPublish, call)
            .unwrap_or_else(|| Some(Box::new(Decision::Refuse(Refusal::other(PANICKED)))))
    }
}

impl<H: Hooks> LoginHook for Adapter<H> {
    fn authenticate(&self, login: Login) -> LocalBoxFuture<'_, Authentication> {
        Box::pin(async {
            let answer = watch(&self.monitor, Hook::Authenticate, async {
                self.hooks.authenticate(login).await
            })
            .await;
            answer.unwrap_or_else(|| Authentication::Unavailable(PANICKED.to_owned()))
        })
    }
}

impl<H: Hooks> EventHook for Adapter<H> {
    fn on_event<'a>(&'a mut self, event: &'a bridge::Event<'a>) -> LocalBoxFuture<'a, ()> {
        Box::pin(async {
            if let Some(event) = Event::of(event) {
                watch(&self.monitor, Hook::OnEvent, async {
                    self.hooks.on_event(event).await
                })
                .await;
            }
        })
    }
}

/// Times a call, also one that its timeout ends. `None`: it has panicked.
async fn watch<T>(monitor: &HookMonitor, hook: Hook, call: impl Future<Output = T>) -> Option<T> {
    let (_timer, mut call) = (
        Timer {
            monitor,
            hook,
            began_ns: boottime_ns(),
        },
        pin!(call),
    );
    poll_fn(|cx| {
        monitor
            .catch(hook, || call.as_mut().poll(cx).map(Some))
            .unwrap_or(Poll::Ready(None))
    })
    .await
}

struct Timer<'a> {
    monitor: &'a HookMonitor,
    hook: Hook,
    began_ns: u64,
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.monitor.note_end(self.hook, self.began_ns);
    }
}
