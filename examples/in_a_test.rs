// SPDX-License-Identifier: Apache-2.0
//! A broker inside an integration test: `cargo test --example in_a_test`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use corqtt::{Builder, Message};

/// Stands for the code under test: a device that connects and reports a temperature.
fn report(mut socket: TcpStream) -> std::io::Result<()> {
    socket.write_all(b"\x10\x0e\0\x04MQTT\x04\x02\0\0\0\x02d1")?;
    socket.read_exact(&mut [0; 4])?;
    socket.write_all(b"\x30\x0c\0\x08room/hot21")
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // with port 0, tests can run side by side
    let broker = Builder::new().set("tcp", "127.0.0.1:0").start()?;
    let address = broker.address("tcp").ok_or("no listener")?;
    let client = broker.client();
    let mut readings = client.subscribe("room/+").wait()?;

    report(TcpStream::connect(address)?)?;
    let reading = readings.recv().wait_timeout(Duration::from_secs(10))?;
    assert_eq!(
        (&*reading.topic, &*reading.payload),
        ("room/hot", &b"21"[..])
    );

    // the test can play the other side too
    client.publish(Message::new("room/cold", "4")).wait()?;
    assert_eq!(readings.recv().wait()?.topic, "room/cold");

    Ok(broker.shutdown()?)
}

#[test]
fn a_device_reports_its_temperature() -> Result<(), Box<dyn std::error::Error>> {
    main()
}
