// SPDX-License-Identifier: Apache-2.0
//! Uses every item of the public API of 0.7.0, so that a change that would break a program fails to compile. A later release
//! only adds to it.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use corqtt::{
    Action, Authentication, Broker, Client, ClientInfo, Decision, Error, ErrorKind, Event,
    EventKind, Grant, Hooks, Login, Message, Origin, Pending, Permission, Publish, QoS, Refusal,
    Subscription,
};

/// Asserts that each of the types has the bounds.
macro_rules! implement {
    ($($type:ty),+: $($bounds:tt)+) => {{
        fn has<T: $($bounds)+>() {}
        $(has::<$type>();)+
    }};
}

/// What the builders of both crates have.
macro_rules! builder {
    ($builder:ty) => {{
        implement!($builder: Debug + Default + Send);
        let _: [$builder; 3] = [
            <$builder>::from_file("corqtt.yml"),
            <$builder>::from_file(std::path::PathBuf::new()),
            <$builder>::from_yaml("shards: 1"),
        ];
        let builder = <$builder>::new().set("shards", 1).set("tcp", "off");
        let _: Result<Broker, Error> = builder.hooks(Every).start();
    }};
}

fn builders() -> ExitCode {
    builder!(corqtt::Builder);
    builder!(corqtt_embedded::Builder);
    corqtt::main_with(Nothing)
}

/// The small form has the very same types.
#[expect(unused_qualifications, reason = "both paths must name one type")]
fn small_form() {
    use corqtt_embedded as small;
    implement!(Every: small::Hooks);
    let _: fn(Action) -> small::Action = |same| same;
    let _: fn(Authentication) -> small::Authentication = |same| same;
    let _: fn(Broker) -> small::Broker = |same| same;
    let _: fn(Client) -> small::Client = |same| same;
    let _: fn(ClientInfo<'_>) -> small::ClientInfo<'_> = |same| same;
    let _: fn(Decision) -> small::Decision = |same| same;
    let _: fn(Error) -> small::Error = |same| same;
    let _: fn(ErrorKind) -> small::ErrorKind = |same| same;
    let _: fn(Event) -> small::Event = |same| same;
    let _: fn(EventKind) -> small::EventKind = |same| same;
    let _: fn(Grant) -> small::Grant = |same| same;
    let _: fn(Login) -> small::Login = |same| same;
    let _: fn(Message) -> small::Message = |same| same;
    let _: fn(Origin) -> small::Origin = |same| same;
    let _: fn(Pending<'_, ()>) -> small::Pending<'_, ()> = |same| same;
    let _: fn(Permission) -> small::Permission = |same| same;
    let _: fn(Publish<'_>) -> small::Publish<'_> = |same| same;
    let _: fn(QoS) -> small::QoS = |same| same;
    let _: fn(Refusal) -> small::Refusal = |same| same;
    let _: fn(Subscription) -> small::Subscription = |same| same;
}

fn traits() {
    implement!(Broker, Client, Subscription, Login, Authentication, Grant: Debug + Send + Sync);
    implement!(Client, Login, Authentication, Grant: Clone);
    implement!(Message, Event, EventKind, Decision, Refusal, Error: Clone + Debug + Eq + Send + Sync);
    implement!(ErrorKind, Origin, Action, QoS, Permission: Copy + Debug + Eq + Send + Sync);
    implement!(ClientInfo<'_>, Publish<'_>: Copy + Debug + Send + Sync);
    implement!(QoS, Permission: Ord + Hash);
    implement!(QoS, Login: Default);
    implement!(Refusal: Display);
    implement!(Error: std::error::Error);
    implement!(Pending<'_, ()>: Future<Output = Result<(), Error>> + Debug + Send + Unpin);
}

fn broker(broker: Broker) -> Result<(), Error> {
    let _: Option<SocketAddr> = broker.address("tcp");
    let _: Option<(&str, SocketAddr)> = broker.addresses().next();
    let stopped: Pending<'static, ()> = broker.stopped();
    let client: Client = broker.client();
    let subscribed: Pending<'static, Subscription> = client.subscribe(String::new());
    let received: Message = subscribed.wait()?.recv().wait()?;
    let _: (String, Vec<u8>, QoS, bool) = (
        received.topic,
        received.payload,
        received.qos,
        received.retain,
    );
    let message = Message::new("t", [0]).qos(QoS::AtLeastOnce).retained();
    let published: Pending<'static, ()> = client.publish(message);
    published.wait()?;
    let kind: ErrorKind = stopped.wait_timeout(Duration::ZERO).unwrap_err().kind();
    use ErrorKind::{Closed, Failed, Refused, Restart, Settings, Start, TimedOut};
    let _ = [Settings, Start, Failed, Restart, Refused, Closed, TimedOut].contains(&kind);
    broker.shutdown()
}

/// These two enums are exhaustive.
const fn numbers(qos: QoS, permission: Permission) -> (u8, Option<QoS>, Permission) {
    let (QoS::AtMostOnce | QoS::AtLeastOnce | QoS::ExactlyOnce) = qos;
    let (Permission::Deny | Permission::Read | Permission::Write | Permission::ReadWrite) =
        permission;
    (
        qos.bits(),
        QoS::from_bits(0),
        Permission::from_number(0_i64),
    )
}

/// Every method has a default.
#[derive(Clone)]
struct Nothing;

impl Hooks for Nothing {}

#[derive(Clone)]
struct Every;

impl Hooks for Every {
    async fn authenticate(&self, login: Login) -> Authentication {
        let _: (String, Option<String>) = (login.client_id, login.username);
        let _: [Option<Vec<u8>>; 2] = [login.password, login.certificate];
        let _: Option<SocketAddr> = login.address;
        let _ = [
            Authentication::Deny,
            Authentication::Unknown,
            Authentication::Unavailable(String::new()),
        ];
        let _: Grant = Grant::all_topics();
        Authentication::Allow(
            Grant::no_topics()
                .rule("#", Permission::Read)
                .tenant("acme"),
        )
    }

    fn authorize(
        &mut self,
        client: &ClientInfo<'_>,
        action: Action,
        topic: &str,
    ) -> Result<(), Refusal> {
        let _: (&str, [Option<&str>; 2]) = (client.id, [client.username, client.tenant]);
        use Origin::{Bridge, Client, Http, Local, Will};
        let _ = [Client, Will, Bridge, Http, Local].contains(&client.origin);
        let _ = [Action::Publish, Action::Subscribe].contains(&action);
        let _ = [
            Refusal::invalid_payload(topic),
            Refusal::quota_exceeded(topic),
            Refusal::other(topic),
        ];
        Err(Refusal::not_authorized(topic))
    }

    fn on_publish(&mut self, message: &Publish<'_>) -> Decision {
        let _: (ClientInfo<'_>, &str, &[u8]) = (message.client, message.topic, message.payload);
        let _: (QoS, bool) = (message.qos, message.retain);
        let _: Publish<'_> = Publish::new(ClientInfo::new("id"), "t", b"");
        match Decision::replace("t", "payload") {
            Decision::Replace { topic, payload, .. } => {
                Decision::replace(String::clone(&topic), Vec::<u8>::clone(&payload))
            }
            Decision::Refuse(refusal) => Decision::Refuse(refusal),
            _ => Decision::Allow,
        }
    }

    async fn on_event(&mut self, event: Event) {
        let _: (String, [Option<String>; 2], u64) =
            (event.client_id, [event.username, event.tenant], event.at_ms);
        let _: (u64, String) = match event.kind {
            EventKind::Connected {
                sequence, address, ..
            } => (sequence, address),
            EventKind::Disconnected {
                sequence, reason, ..
            } => (sequence, reason),
            EventKind::Subscribed { filter, .. } | EventKind::Unsubscribed { filter, .. } => {
                (0, filter)
            }
            _ => return,
        };
    }

    fn on_start(&self, _: Client) {}
}
