// SPDX-License-Identifier: Apache-2.0
//! A bridge's connection to its session on this broker.

use std::num::NonZeroU16;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use corqtt_codec::{PACKET_BYTES_MAX, PacketId, PropertiesBuf, Version};
use corqtt_port::mailbox::Sender;
use corqtt_shards::{ALL_TENANTS_PROPERTY, BridgeRequest, BridgeSession, ClientReport, Probe};
use futures_channel::oneshot;
use tokio::time::timeout;

use super::flow::BYTES_MAX;
use super::handshake::{self, Failure};
use super::limits::Limits;
use super::link::{Link, Stream};
use super::subscriptions::Change;

/// How long a question waits for a shard.
const SHARD_MAX: Duration = Duration::from_secs(1);

pub(super) async fn describe_session(
    shard: &Sender<Probe>,
    client_id: &str,
) -> Option<ClientReport> {
    let (reply_to, session) = oneshot::channel();
    shard.push(Probe::Client(client_id.into(), reply_to));
    timeout(SHARD_MAX, session).await.ok()?.ok()?
}

/// A new connection to a shard, which closes it if it takes no clients now.
pub(super) fn open_link(shard: &Sender<Probe>) -> std::io::Result<Link> {
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    theirs.set_nonblocking(true)?;
    shard.push(Probe::Bridge(BridgeRequest::Connect(theirs.into())));
    let stream = Stream::Plain(Box::new(tokio::net::UnixStream::from_std(ours)?));
    Ok(Link::new(stream, Version::V5, PACKET_BYTES_MAX))
}

pub(super) struct Local {
    pub(super) link: Link,
    pub(super) limits: Limits,
    pub(super) window: Window,
    pub(super) has_session: bool,
    /// SUBACKs and UNSUBACKs that have not come yet.
    pub(super) changes_open: usize,
}

impl Local {
    /// The shard's `connect-timeout` bounds the wait.
    pub(super) async fn connect(
        client_id: Arc<str>,
        state_topic: Option<&str>,
        sees_tenants: bool,
        shard: Sender<Probe>,
    ) -> anyhow::Result<(Self, BridgeSession)> {
        let mut link = open_link(&shard)?;
        let mut connect = handshake::connect(Version::V5, &client_id, state_topic);
        connect.receive_maximum = NonZeroU16::MIN;
        let mut grant = PropertiesBuf::new();
        if sees_tenants {
            grant.user_property(ALL_TENANTS_PROPERTY, "")?;
            connect.user_properties = grant.user_properties();
        }
        let accepted = match handshake::perform(&mut link, connect).await {
            Ok(accepted) => accepted,
            Err(Failure::Refused(_, text)) => bail!("refused with {text}"),
            Err(Failure::Io(_) | Failure::NoMqtt) => bail!("this node takes no clients now"),
        };
        let (reply_to, session) = oneshot::channel();
        shard.push(Probe::Bridge(BridgeRequest::Attach(
            client_id.clone(),
            reply_to,
        )));
        let session = session.await.ok().context("its connection was closed")?;
        let window = Window {
            shard,
            client_id,
            messages: 0,
            message_bytes: 0,
        };
        let local = Self {
            link,
            limits: accepted.limits,
            window,
            has_session: accepted.has_session,
            changes_open: 0,
        };
        Ok((local, session))
    }

    /// How many messages the session has for the remote.
    pub(super) fn queued(&self) -> impl Future<Output = Option<u64>> + use<> {
        let (shard, client_id) = (self.window.shard.clone(), self.window.client_id.clone());
        async move {
            let details = describe_session(&shard, &client_id).await?.details;
            Some((details.queued + details.inflight) as u64)
        }
    }

    /// Keeps the remote's retained messages from reaching sinks a second time.
    pub(super) fn expect_replays(&self) {
        let request = BridgeRequest::ExpectReplays(self.window.client_id.clone());
        self.window.shard.push(Probe::Bridge(request));
    }

    /// See [`BridgeRequest::Retry`].
    pub(super) fn queue_retry(&self, letter: Vec<u8>) {
        let request = BridgeRequest::Retry(self.window.client_id.clone(), letter.into());
        self.window.shard.push(Probe::Bridge(request));
    }

    pub(super) fn change(&mut self, change: &Change, retain_as_published: bool) {
        // the shard answers in order, and does not compare these packet ids
        change.encode(
            PacketId(NonZeroU16::MIN),
            retain_as_published,
            Version::V5,
            &mut self.link.output,
        );
        self.changes_open += 1;
    }
}

/// How many unacknowledged messages the session sends to the bridge. The bridge never stops reading instead, because the
/// acknowledgements of the other direction come on the same socket.
pub(super) struct Window {
    shard: Sender<Probe>,
    client_id: Arc<str>,
    messages: u16,
    /// A decaying maximum of the messages' sizes.
    message_bytes: usize,
}

impl Window {
    pub(super) fn record_message_size(&mut self, bytes: usize) {
        self.message_bytes = bytes.max(self.message_bytes - self.message_bytes / 4);
    }

    /// Opens the window to `messages`, or to as many as fit into [`BYTES_MAX`].
    pub(super) fn resize(&mut self, messages: usize) {
        // a power of two changes seldom
        let fitting = (BYTES_MAX / self.message_bytes.next_power_of_two()).max(2);
        let messages = u16::try_from(messages.min(fitting)).unwrap_or(u16::MAX);
        if std::mem::replace(&mut self.messages, messages) != messages {
            self.shard.push(Probe::Bridge(BridgeRequest::Window(
                self.client_id.clone(),
                messages,
            )));
        }
    }
}
