// SPDX-License-Identifier: Apache-2.0
//! Written against the small form of 0.4.0, `corqtt` with `default-features = false`. Never change it.
//!
//! It delivers a message past a hook that panics. Then it prints the listeners of a broker for each argument, or the error.

use corqtt::{Builder, Decision, ErrorKind, Hooks, Message, Publish};

#[derive(Clone)]
struct Touchy;

impl Hooks for Touchy {
    fn on_publish(&mut self, message: &Publish<'_>) -> Decision {
        assert_ne!(message.payload, b"panic");
        Decision::Allow
    }
}

pub(crate) fn main() -> Result<(), corqtt::Error> {
    let builder = Builder::new().set("storage-path", "store");
    let broker = builder.hooks(Touchy).start()?;
    let client = broker.client();
    let mut heard = client.subscribe("t").wait()?;
    let refused = client.publish(Message::new("t", "panic")).wait();
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Refused);
    let message = Message::new("t", "delivered").retained();
    client.publish(message).wait()?;
    println!("{}", String::from_utf8_lossy(&heard.recv().wait()?.payload));
    for yaml in std::env::args().skip(1) {
        let builder = Builder::from_yaml(yaml).set("tcp", "127.0.0.1:0");
        match builder.set("ws", "off").start() {
            Ok(other) => println!("{:?}", Vec::from_iter(other.addresses().map(|(id, _)| id))),
            Err(error) => println!("{error}"),
        }
    }
    broker.shutdown()
}
