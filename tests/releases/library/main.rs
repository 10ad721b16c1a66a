// SPDX-License-Identifier: Apache-2.0
//! The broker inside a program. The Python files here test the hooks with other clients, and the examples.

mod host;
#[expect(dead_code, reason = "here they are only compiled and linted")]
mod programs {
    mod api_of_0_7_0;
    mod of_0_4_0;
}
mod small_form;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;
use std::time::Duration;

use corqtt::{
    Broker, Builder, Decision, ErrorKind, Event, EventKind, Hooks, Message, Publish, QoS,
    Subscription,
};

const PATIENCE: Duration = Duration::from_secs(60);

fn next(subscription: &mut Subscription) -> Message {
    subscription
        .recv()
        .wait_timeout(PATIENCE)
        .expect("a message")
}

fn connect(broker: &Broker) -> TcpStream {
    let mut socket =
        TcpStream::connect(broker.address("tcp").expect("a listener")).expect("it listens");
    socket
        .write_all(b"\x10\x0e\0\x04MQTT\x04\x02\0\0\0\x02d1")
        .expect("CONNECT");
    socket.read_exact(&mut [0; 4]).expect("CONNACK");
    socket
}

#[test]
fn brokers_in_one_process_are_apart() {
    let start = || {
        Builder::new()
            .set("tcp", "127.0.0.1:0")
            .set("http", "off")
            .set("shards", 2)
            .start()
            .expect("a broker")
    };
    let (one, other) = (start(), start());
    assert_ne!(one.address("tcp"), other.address("tcp"));
    let mut heard = other.client().subscribe("#").wait().expect("granted");
    one.client()
        .publish(Message::new("of/one", ""))
        .wait()
        .expect("taken");
    one.shutdown().expect("drained");
    other
        .client()
        .publish(Message::new("of/other", ""))
        .wait()
        .expect("taken");
    assert_eq!(next(&mut heard).topic, "of/other");
}

#[test]
fn a_start_names_what_is_wrong() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    for (builder, kind, text) in [
        (
            Builder::new().set("mqtt.limits.conections", 1),
            ErrorKind::Settings,
            "mqtt.limits.connections",
        ),
        (
            Builder::new().set("shards", "many"),
            ErrorKind::Settings,
            "shards: \"many\" is not valid",
        ),
        (
            Builder::from_yaml("mqtt: {tpc: x}"),
            ErrorKind::Settings,
            "YAML:1",
        ),
        (
            Builder::from_file("/nowhere.yml"),
            ErrorKind::Settings,
            "/nowhere.yml",
        ),
        (
            Builder::new().set("tcp", taken.local_addr().expect("bound")),
            ErrorKind::Start,
            "another process listens",
        ),
        (
            Builder::new().set("storage-path", "/dev/null/store"),
            ErrorKind::Start,
            "/dev/null/store",
        ),
    ] {
        let error = builder.start().expect_err(text);
        assert!(
            error.kind() == kind && error.to_string().contains(text),
            "{error:?}"
        );
    }
}

#[test]
fn the_client_keeps_the_order_of_each_thread_at_each_qos() {
    let broker = Builder::new()
        .set("shards", 32)
        .set("mqtt.limits.queue-messages", 10_000)
        .start()
        .expect("a broker");
    let client = broker.client();
    let mut all = client.subscribe("n/+").wait().expect("granted");
    std::thread::scope(|scope| {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let publish = move |client: corqtt::Client| {
                for number in 0..300_u32 {
                    client
                        .publish(
                            Message::new(format!("n/{}", qos.bits()), number.to_be_bytes())
                                .qos(qos),
                        )
                        .wait()
                        .expect("taken");
                }
            };
            let client = client.clone();
            scope.spawn(move || publish(client));
        }
    });
    let mut due = [0_u32; 3];
    for message in std::iter::repeat_with(|| next(&mut all)).take(900) {
        let due = &mut due[message.topic[2..].parse::<usize>().expect("a QoS")];
        assert_eq!(
            message.payload,
            std::mem::replace(due, *due + 1).to_be_bytes()
        );
    }
}

#[tokio::test]
async fn the_client_works_in_a_runtime_and_is_told_of_refusals_and_of_the_end() {
    let broker = Builder::new()
        .set("mqtt.options.capabilities.maximum-packet-size", 1000)
        .start()
        .expect("a broker");
    let client = broker.client();
    for (topic, bytes) in [
        ("a/#", 0),
        ("", 0),
        ("$SYS/x", 0),
        ("$tenants/nobody/x", 0),
        ("a", 1000),
    ] {
        let error = client
            .publish(Message::new(topic, vec![0; bytes]))
            .await
            .expect_err(topic);
        assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
    }
    assert_eq!(
        client.subscribe("#/a").await.expect_err("no filter").kind(),
        ErrorKind::Refused
    );
    let many = (0..1000)
        .map(|number| client.publish(Message::new(format!("kept/{number}"), "1").retained()));
    futures_util::future::try_join_all(many)
        .await
        .expect("taken");
    let mut unread = client.subscribe("kept/+").await.expect("granted");
    assert!(unread.recv().await.expect("a message").retain);
    let mut quiet = client.subscribe("quiet").await.expect("granted");
    assert_eq!(
        quiet
            .recv()
            .wait_timeout(Duration::ZERO)
            .expect_err("none")
            .kind(),
        ErrorKind::TimedOut
    );
    let stopped = broker.stopped();
    broker.shutdown().expect("drained");
    assert_eq!(stopped.await, Ok(()));
    assert_eq!(
        quiet.recv().await.expect_err("over").kind(),
        ErrorKind::Closed
    );
    assert_eq!(
        client
            .publish(Message::new("a", ""))
            .await
            .expect_err("over")
            .kind(),
        ErrorKind::Closed
    );
}

#[derive(Clone)]
struct Reporter(mpsc::Sender<Event>);

impl Hooks for Reporter {
    fn on_publish(&mut self, message: &Publish<'_>) -> Decision {
        assert_ne!(message.payload, b"panic");
        Decision::Allow
    }

    async fn on_event(&mut self, event: Event) {
        self.0.send(event).expect("the test listens");
    }
}

#[test]
fn hooks_outlive_a_panic_and_hear_of_the_last_disconnect() {
    let (to, events) = mpsc::channel();
    let broker = Builder::new()
        .set("tcp", "127.0.0.1:0")
        .hooks(Reporter(to))
        .start()
        .expect("a broker");
    let publish = |payload| {
        broker
            .client()
            .publish(Message::new("t", payload))
            .wait()
            .map_err(|error| error.kind())
    };
    assert_eq!(
        [publish("panic"), publish("calm")],
        [Err(ErrorKind::Refused), Ok(())]
    );
    let mut socket = connect(&broker);
    let closing = std::thread::spawn(move || socket.read_to_end(&mut Vec::new()));
    broker.shutdown().expect("drained");
    closing.join().expect("no panic").expect("closed in order");
    let kinds = Vec::from_iter(events.iter().map(|event| event.kind));
    assert!(
        matches!(
            kinds[..],
            [EventKind::Connected { .. }, EventKind::Disconnected { .. }]
        ),
        "{kinds:?}"
    );
}
