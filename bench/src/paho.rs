// SPDX-License-Identifier: Apache-2.0

//! Builds and runs `bench/paho`, the Go program that drives mqtt-stresser's workload with paho.mqtt.golang.
//!
//! The program's sources are part of this binary, so it needs only `go` in `PATH` and a way to the Go modules.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::args::Args;
use crate::clock::{self, SECOND_NS};
use crate::target::Endpoint;
use crate::transport::Transport;

const SOURCES: [(&str, &str); 3] = [
    ("main.go", include_str!("../paho/main.go")),
    ("go.mod", include_str!("../paho/go.mod")),
    ("go.sum", include_str!("../paho/go.sum")),
];
const PROGRAM: &str = "clients";

/// The longest wait of a client for one answer or one message.
const PATIENCE_NS: u64 = 10 * SECOND_NS;

/// The built program, in a temporary directory that is removed with it.
#[derive(Debug)]
pub(crate) struct Paho {
    directory: PathBuf,
    transport: Transport,
    /// The fields of the program's plan that are the same in every run.
    plan: Value,
}

/// What one client did, by mqtt-stresser's clocks.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) published: u64,
    pub(crate) received: u64,
    /// From before the first PUBLISH until the publisher has disconnected.
    pub(crate) publishing_ns: u64,
    /// From the publisher's disconnect until the last message is received.
    pub(crate) receiving_ns: u64,
    pub(crate) error: Option<String>,
}

/// Clients start in groups of `size`, with a pause after each group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RampUp {
    pub(crate) size: u32,
    pub(crate) delay_ns: u64,
}

impl Paho {
    pub(crate) fn build(args: &Args, transport: Transport, ramp_up: RampUp) -> Result<Self> {
        ensure!(
            ["tcp", "tls", "ws", "wss"].contains(&transport.name()),
            "paho.mqtt.golang does not speak {transport}"
        );
        let name = format!("corqtt-bench-{}-{}", std::process::id(), clock::now_ns());
        let directory = std::env::temp_dir().join(name);
        DirBuilder::new()
            .mode(0o700)
            .create(&directory)
            .with_context(|| format!("cannot make {}", directory.display()))?;
        let paho = Self {
            directory,
            transport,
            plan: json!({
                "rampup_size": ramp_up.size,
                "rampup_delay_ns": ramp_up.delay_ns,
                "patience_ns": PATIENCE_NS,
                "user": args.text("user"),
                "password": args.text("password"),
                "ca": args.text("ca"),
            }),
        };
        for (name, text) in SOURCES {
            fs::write(paho.directory.join(name), text)?;
        }
        // with -trimpath Go's build cache serves every temporary directory
        let built = Command::new("go")
            .args(["build", "-trimpath", "-buildvcs=false", "-o", PROGRAM])
            .current_dir(&paho.directory)
            .output()
            .context("cannot run go; install Go 1.24 or later")?;
        ensure!(
            built.status.success(),
            "go cannot build the paho clients: {}",
            String::from_utf8_lossy(&built.stderr).trim()
        );
        Ok(paho)
    }

    pub(crate) fn run(
        &self,
        endpoint: &Endpoint,
        clients: u32,
        messages: u32,
    ) -> Result<Vec<Outcome>> {
        let (transport, addr) = (self.transport, endpoint.addr(self.transport)?);
        let mut plan = self.plan.clone();
        plan["url"] = json!(format!("{transport}://{addr}/mqtt"));
        plan["run"] = json!(format!(
            "{:08x}",
            std::process::id() ^ clock::now_ns() as u32
        ));
        plan["clients"] = json!(clients);
        plan["messages"] = json!(messages);

        let mut child = Command::new(self.directory.join(PROGRAM))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start the paho clients")?;
        let sent = child
            .stdin
            .take()
            .map(|to| serde_json::to_writer(to, &plan));
        let ended = child.wait_with_output()?;
        ensure!(
            ended.status.success(),
            "the paho clients ended with {}",
            ended.status
        );
        sent.transpose()?;
        let outcomes: Vec<Value> = serde_json::from_slice(&ended.stdout)?;
        let outcomes = outcomes.iter().map(Outcome::parse);
        outcomes
            .collect::<Option<_>>()
            .context("an outcome of the paho clients lacks a field")
    }
}

impl Drop for Paho {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}

impl Outcome {
    fn parse(value: &Value) -> Option<Self> {
        Some(Self {
            published: value["published"].as_u64()?,
            received: value["received"].as_u64()?,
            publishing_ns: value["publishing_ns"].as_u64()?,
            receiving_ns: value["receiving_ns"].as_u64()?,
            error: value["error"].as_str().map(Into::into),
        })
    }
}
