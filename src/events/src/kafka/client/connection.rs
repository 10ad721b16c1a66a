// SPDX-License-Identifier: Apache-2.0
//! One connection to one Kafka broker, with one request at a time.
//!
//! After an error or a timeout the connection is out of step, and its owner drops it.

use std::fmt::{Debug, Display};
use std::io;
use std::time::Duration;

use anyhow::ensure;
use bytes::{BufMut, Bytes, BytesMut};
use corqtt_platform::{dial, memory};
use futures_util::FutureExt;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiVersionsRequest, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::TlsConnector;

use super::api::Api;
use super::failure::Failure;
use crate::kafka::config::KafkaOptions;

const CLIENT_ID: &str = "corqtt";
/// Far above the metadata of one topic, and below what a TLS alert or an HTTP answer looks like as a size.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// A response may take this part of `memory-max`.
const RESPONSE_PART: u64 = 16;
const SIZE_FIELD_BYTES: usize = size_of::<u32>();

trait Stream: AsyncRead + AsyncWrite + Debug + Unpin {}

impl<T: AsyncRead + AsyncWrite + Debug + Unpin> Stream for T {}

/// Why a request has no answer. Kafka may have carried it out all the same.
#[derive(Debug)]
pub(super) enum Unanswered {
    /// The connection ended during a request of this size.
    Closed {
        frame_bytes: u32,
        failure: Failure,
    },
    TimedOut(Failure),
    Other(Failure),
}

impl From<Unanswered> for Failure {
    fn from(unanswered: Unanswered) -> Self {
        let (Unanswered::Closed { failure, .. }
        | Unanswered::TimedOut(failure)
        | Unanswered::Other(failure)) = unanswered;
        failure
    }
}

#[derive(Debug)]
pub(super) struct Connection {
    address: String,
    stream: Box<dyn Stream>,
    versions: Vec<ApiVersion>,
    correlation_id: i32,
    pub(super) timeout: Duration,
    /// Kafka reads nothing from a throttled connection until then (KIP-219), so no timeout runs before.
    throttled_until: Option<Instant>,
    /// Kafka closes the connection at the first request after its login has expired (KIP-368).
    expires_at: Option<Instant>,
}

impl Connection {
    /// Connects to `address`, which is `HOST:PORT`, and asks which versions the broker speaks.
    pub(super) async fn open(options: &KafkaOptions, address: &str) -> Result<Self, Failure> {
        let stream = timeout(options.timeout, stream(options, address)).await;
        let stream = stream.map_err(|_| timed_out(address, options.timeout))?;
        let mut connection = Self {
            address: address.to_owned(),
            stream: stream.map_err(|error| Failure::connection(address, error))?,
            versions: Vec::new(),
            correlation_id: 0,
            timeout: options.timeout,
            throttled_until: None,
            expires_at: None,
        };
        connection.versions = connection.ask_versions().await?;
        Ok(connection)
    }

    /// Waits until a connection is no longer throttled, and returns it unless it has ended or expired.
    pub(super) async fn reuse(connection: Option<Self>) -> Option<Self> {
        let mut connection = connection?;
        connection.await_throttle().await;
        let has_expired = connection.expires_at.is_some_and(|at| at <= Instant::now());
        (!has_expired && connection.is_open()).then_some(connection)
    }

    /// Between two requests Kafka sends nothing, so anything to read is the connection's end.
    fn is_open(&mut self) -> bool {
        self.stream.read_u8().now_or_never().is_none()
    }

    pub(super) fn expire_after(&mut self, lifetime: Duration) {
        self.expires_at = Instant::now().checked_add(lifetime);
    }

    /// Holds the next request back for an answer's `throttle_time_ms`; returns that time.
    pub(super) fn throttle(&mut self, throttle_time_ms: i32) -> Duration {
        let pause = Duration::from_millis(throttle_time_ms.try_into().unwrap_or(0));
        self.throttled_until = (!pause.is_zero()).then(|| Instant::now() + pause);
        pause
    }

    pub(super) async fn await_throttle(&mut self) {
        if let Some(until) = self.throttled_until.take() {
            sleep_until(until).await;
        }
    }

    /// Sends `request` in the highest version that both sides speak.
    pub(super) async fn call<R: Api>(&mut self, request: &R) -> Result<R::Response, Unanswered> {
        let theirs = self
            .versions
            .iter()
            .find(|api| api.api_key == R::KEY as i16);
        let is_spoken = |version: &i16| {
            theirs.is_some_and(|api| (api.min_version..=api.max_version).contains(version))
        };
        let Some(version) = R::VERSIONS.rev().find(is_spoken) else {
            let api = format!("{:?}", R::KEY);
            let failure = Failure::of_code(ResponseError::UnsupportedVersion, Some(&api));
            return Err(Unanswered::Other(failure));
        };
        self.exchange(request, version).await
    }

    /// A request that needs no permission and changes nothing.
    pub(super) async fn ask_versions(&mut self) -> Result<Vec<ApiVersion>, Failure> {
        let request = ApiVersionsRequest::default();
        let response = self
            .exchange(&request, *ApiVersionsRequest::VERSIONS.start())
            .await?;
        self.throttle(response.throttle_time_ms);
        match ResponseError::try_from_code(response.error_code) {
            Some(code) => Err(Failure::of_code(code, None)),
            None => Ok(response.api_keys),
        }
    }

    /// Sends only the size field of a request. Returns the time until the connection ends, if that is within `wait`.
    pub(super) async fn time_to_close(
        mut self,
        frame_bytes: u32,
        wait: Duration,
    ) -> Option<Duration> {
        self.await_throttle().await;
        let sent_at = Instant::now();
        let announce = async {
            self.stream.write_u32(frame_bytes).await?;
            self.stream.flush().await?;
            self.stream.read_u8().await
        };
        matches!(timeout(wait, announce).await, Ok(Err(_))).then(|| sent_at.elapsed())
    }

    async fn exchange<R: Api>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response, Unanswered> {
        self.await_throttle().await;
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let (frame, frame_bytes) = self
            .encode(request, version)
            .map_err(|error| self.other(error))?;
        let (mut reader, mut writer) = tokio::io::split(&mut self.stream);
        let write = async {
            writer.write_all(&frame).await?;
            writer.flush().await
        };
        // reading meanwhile notices a close that a proxy passes on while it takes no more bytes
        let both = async { tokio::try_join!(write, read_frame(&mut reader)) };
        let answer = timeout(self.timeout, both).await;
        drop((reader, writer));
        match answer {
            Ok(Ok(((), body))) => self
                .decode::<R>(body, version)
                .map_err(|error| self.other(format_args!("unreadable answer: {error}"))),
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => Err(self.other(error)),
            Ok(Err(error)) => {
                let text = format!("closed during a request of {frame_bytes} bytes: {error}");
                Err(Unanswered::Closed {
                    frame_bytes,
                    failure: Failure::connection(&self.address, text),
                })
            }
            Err(_) => Err(Unanswered::TimedOut(timed_out(&self.address, self.timeout))),
        }
    }

    /// The frame, and the value of its size field.
    fn encode<R: Api>(&self, request: &R, version: i16) -> anyhow::Result<(BytesMut, u32)> {
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY as i16)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(CLIENT_ID.into()));
        let header_version = R::header_version(version);
        let bytes = header.compute_size(header_version)? + request.compute_size(version)?;
        let frame_bytes = u32::try_from(bytes)?;
        let mut frame = BytesMut::with_capacity(SIZE_FIELD_BYTES + bytes);
        frame.put_u32(frame_bytes);
        header.encode(&mut frame, header_version)?;
        request.encode(&mut frame, version)?;
        Ok((frame, frame_bytes))
    }

    fn decode<R: Api>(&self, mut body: Bytes, version: i16) -> anyhow::Result<R::Response> {
        let header = ResponseHeader::decode(&mut body, R::Response::header_version(version))?;
        ensure!(
            header.correlation_id == self.correlation_id,
            "it belongs to another request"
        );
        R::Response::decode(&mut body, version)
    }

    fn other(&self, error: impl Display) -> Unanswered {
        Unanswered::Other(Failure::connection(&self.address, error))
    }
}

async fn stream(options: &KafkaOptions, address: &str) -> io::Result<Box<dyn Stream>> {
    let socket = dial::connect(address).await?;
    socket.set_nodelay(true)?;
    // the kernel would otherwise go on sending a request that was given up, and Kafka would store it twice
    socket.set_zero_linger()?;
    let Some(tls) = &options.tls else {
        return Ok(Box::new(socket));
    };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
    let name = name.map_err(io::Error::other)?;
    let connector = TlsConnector::from(tls.clone());
    Ok(Box::new(connector.connect(name, socket).await?))
}

async fn read_frame(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<Bytes> {
    let bytes = reader.read_u32().await? as usize;
    if bytes > RESPONSE_BYTES_MAX {
        let text = "the answer is not in Kafka's protocol; the listener may need TLS";
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    if bytes > memory::share(RESPONSE_PART) {
        let text = format!("an answer of {bytes} bytes needs a larger mqtt.limits.memory-max");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    let mut body = vec![0; bytes];
    reader.read_exact(&mut body).await?;
    Ok(body.into())
}

fn timed_out(address: &str, timeout: Duration) -> Failure {
    let text = format!("no answer within write-timeout ({timeout:?})");
    Failure::connection(address, text)
}
