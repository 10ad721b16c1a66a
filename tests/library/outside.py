# SPDX-License-Identifier: Apache-2.0
"""A crate outside the checkout that depends on the small form, by a git URL."""

import os
import shutil
import subprocess

from harness.broker import ROOT

MAIN = """
use corqtt::{Builder, Decision, ErrorKind, Hooks, Message, Publish};

#[derive(Clone)]
struct Touchy;

impl Hooks for Touchy {
    fn on_publish(&mut self, message: &Publish<'_>) -> Decision {
        assert_ne!(message.payload, b"panic");
        Decision::Allow
    }
}

fn main() -> Result<(), corqtt::Error> {
    let broker = Builder::new().set("storage-path", "store").hooks(Touchy).start()?;
    let client = broker.client();
    let mut heard = client.subscribe("t").wait()?;
    assert_eq!(client.publish(Message::new("t", "panic")).wait().unwrap_err().kind(), ErrorKind::Refused);
    client.publish(Message::new("t", "delivered").retained()).wait()?;
    println!("{}", String::from_utf8_lossy(&heard.recv().wait()?.payload));
    for yaml in std::env::args().skip(1) {
        println!("{}", Builder::from_yaml(yaml).start().unwrap_err());
    }
    broker.shutdown()
}
"""


def cargo(folder, target, *arguments):
    """Builds in release mode, and returns the CPU time that took (s)."""
    before = os.times()
    subprocess.run(["cargo", "build", "--quiet", "--release", f"--target-dir={target}", *arguments], cwd=folder, check=True)
    after = os.times()
    return after.children_user + after.children_system - before.children_user - before.children_system


def build(folder, target):
    """Builds the last commit with the workspace's release profile, except that panics unwind."""
    manifest = (ROOT / "Cargo.toml").read_text()
    profile = manifest[manifest.index("[profile.release]") : manifest.index("[profile.dist]")].replace('"abort"', '"unwind"')
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=ROOT, text=True).strip()
    dependency = f'corqtt = {{ git = "{ROOT.as_uri()}", rev = "{commit}", default-features = false }}'
    package = 'name = "outside"\nversion = "0.1.0"\nedition = "2024"'
    (folder / "Cargo.toml").write_text(f"[workspace]\n[package]\n{package}\n[dependencies]\n{dependency}\n{profile}")
    (folder / "src").mkdir()
    (folder / "src/main.rs").write_text(MAIN)
    shutil.copy(ROOT / "Cargo.lock", folder)
    return cargo(folder, target)
