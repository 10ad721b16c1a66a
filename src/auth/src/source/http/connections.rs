// SPDX-License-Identifier: Apache-2.0
//! The connections to the HTTP service, which are kept alive.
//!
//! A kept connection may be closed or silently dropped, and reqwest does not say which connection a request takes. A
//! request that gets no answer is therefore sent once more through a new client, which has no kept connections.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{FusedFuture, FutureExt};
use reqwest::{Client, RequestBuilder, redirect};
use rustls::ClientConfig;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

use super::answer::Answer;
use super::failure;
use crate::source::Failure;
use crate::source::patience::Patience;

/// Each request in flight takes a connection, and its repetition another.
const REQUESTS_MAX: usize = 128;
const REDIRECTS_MAX: usize = 10;

pub(super) struct Connections {
    tls: ClientConfig,
    timeout: Duration,
    client: RefCell<Client>,
    /// Whether the service has ever answered. Until then no connection is kept.
    has_answered: Cell<bool>,
    permits: Semaphore,
    patience: Patience,
}

impl Connections {
    pub(super) fn new(tls: ClientConfig, timeout: Duration) -> reqwest::Result<Self> {
        Ok(Self {
            client: RefCell::new(new_client(&tls, timeout)?),
            tls,
            timeout,
            has_answered: Cell::new(false),
            permits: Semaphore::new(REQUESTS_MAX),
            patience: Patience::new(timeout),
        })
    }

    /// If the answer to a repetition is not `is_final`, the first request gets some more time: a slow service may have
    /// refused the repetition because the first request has used up a one-time password.
    pub(super) async fn send(
        &self,
        request: impl Fn(&Client) -> RequestBuilder,
        is_final: impl Fn(&Answer) -> bool,
    ) -> Result<Answer, Failure> {
        let _permit = self.permits.acquire().await;
        // boxed, so that a request that waits is small
        Box::pin(self.send_with_permit(request, is_final)).await
    }

    async fn send_with_permit(
        &self,
        request: impl Fn(&Client) -> RequestBuilder,
        is_final: impl Fn(&Answer) -> bool,
    ) -> Result<Answer, Failure> {
        let first = request(&self.client.borrow());
        let (began, may_be_kept) = (Instant::now(), self.has_answered.get());
        let mut first = pin!(self.exchange(first).fuse());
        if !may_be_kept {
            return first.await.map_err(failure)?;
        }
        match timeout(self.patience.current(), &mut first).await {
            Ok(Ok(answer)) => return answer,
            Ok(Err(error)) if error.is_connect() => return Err(failure(error)),
            Ok(Err(_)) | Err(_) => {}
        }
        let client = new_client(&self.tls, self.timeout).map_err(failure)?;
        let second = tokio::select! {
            biased;
            Ok(answer) = &mut first => return answer,
            second = self.exchange(request(&client)) => second.map_err(failure).flatten(),
        };
        if !second.as_ref().is_ok_and(&is_final)
            && !first.is_terminated()
            && let Ok(Ok(answer)) = timeout_at(began + self.patience.base() * 4, first).await
        {
            return answer;
        }
        // whatever dropped that connection has probably dropped the other kept ones
        self.client.replace(client);
        second
    }

    /// The outer error: no answer has begun. The inner one: the answer is cut or too large.
    async fn exchange(&self, request: RequestBuilder) -> reqwest::Result<Result<Answer, Failure>> {
        let began = Instant::now();
        let response = request.send().await?;
        self.has_answered.set(true);
        self.patience.handle_answer(began.elapsed());
        Ok(Answer::read(response).await)
    }
}

fn new_client(tls: &ClientConfig, timeout: Duration) -> reqwest::Result<Client> {
    let redirects = redirect::Policy::custom(|attempt| {
        let visited = attempt.previous();
        let is_same_origin = visited
            .first()
            .is_some_and(|first| first.origin() == attempt.url().origin());
        if is_same_origin && visited.len() <= REDIRECTS_MAX {
            attempt.follow()
        } else {
            attempt.stop()
        }
    });
    Client::builder()
        .tls_backend_preconfigured(tls.clone())
        .user_agent(concat!("corqtt/", env!("CARGO_PKG_VERSION")))
        .redirect(redirects)
        .referer(false)
        // is divided among the host's addresses
        .connect_timeout(timeout)
        // passwords go to the named service, not to a proxy that the environment happens to name
        .no_proxy()
        .build()
}
