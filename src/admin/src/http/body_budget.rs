// SPDX-License-Identifier: Apache-2.0
//! Keeps the bodies of concurrent requests within a share of `memory-max`. A request waits for its turn before its body is read.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody, to_bytes};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use corqtt_platform::memory;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::error::Failure;

/// The bodies get this part of `memory-max`. Each takes a few times its size while it is parsed and answered.
const MEMORY_PART: u64 = 16;
/// A body of up to this size never waits, so that a slow upload holds up no ordinary command.
const SMALL_BYTES: u64 = 8 << 10;
const WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct BodyBudget {
    /// A permit is a KiB.
    room: Arc<Semaphore>,
    total_kib: u32,
}

/// An answer that keeps its request's room until it is written, since it may repeat the body.
struct Unwritten {
    bytes: Bytes,
    _room: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Unwritten {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl BodyBudget {
    pub(super) fn new() -> Self {
        let total_kib = (memory::share(MEMORY_PART) >> 10).min(u32::MAX as usize >> 3);
        Self {
            room: Arc::new(Semaphore::new(total_kib)),
            total_kib: total_kib as u32,
        }
    }

    /// A body without a length counts as `bytes_max`. One that is larger than the whole budget passes alone.
    pub(super) async fn run(&self, request: Request, bytes_max: usize, next: Next) -> Response {
        let declared = request.body().size_hint().upper();
        let bytes = declared.unwrap_or(u64::MAX).min(bytes_max as u64);
        if bytes <= SMALL_BYTES {
            return next.run(request).await;
        }
        let kib = self.total_kib.min((bytes >> 10) as u32);
        let waiting = self.room.clone().acquire_many_owned(kib);
        let Ok(Ok(room)) = timeout(WAIT_MAX, waiting).await else {
            let detail = "the bodies of other requests fill their share of mqtt.limits.memory-max; try again, or raise that";
            return Failure::unavailable("busy", detail)
                .transient(true)
                .into_response();
        };
        let (parts, body) = next.run(request).await.into_parts();
        if body.size_hint().exact().is_none() {
            return Response::from_parts(parts, body);
        }
        // it is in memory already, so this cannot fail
        let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
        let answer = Bytes::from_owner(Unwritten { bytes, _room: room });
        Response::from_parts(parts, Body::from(answer))
    }
}
