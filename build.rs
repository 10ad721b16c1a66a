// SPDX-License-Identifier: Apache-2.0
//! Gives the binary a build id. Finds the commit for `--version` where the sources cannot change: in a packaged crate, and
//! under `cargo install --git`.
//!
//! A working tree gets no commit, because each new one would rebuild the crate. There, `CORQTT_BUILD_COMMIT` names it.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

const VARIABLE: &str = "CORQTT_BUILD_COMMIT";
const DIGITS: usize = 12;

fn main() {
    // debuggers find the file of symbols by this id, which not every C compiler asks its linker for
    println!("cargo::rustc-link-arg-bins=-Wl,--build-id");
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    if env::var_os(VARIABLE).is_none()
        && let Some(hash) = of_packaged_crate().or_else(of_cargo_checkout)
        && let Some(commit) = hash.get(..DIGITS)
    {
        println!("cargo::rustc-env={VARIABLE}={commit}");
    }
}

fn of_packaged_crate() -> Option<String> {
    let info = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let (_, rest) = info.split_once("\"sha1\"")?;
    rest.split('"').nth(1).map(str::to_owned)
}

/// Cargo marks its own checkouts with `.cargo-ok`.
fn of_cargo_checkout() -> Option<String> {
    if !Path::new(".cargo-ok").exists() || !Path::new(".git").exists() {
        return None;
    }
    let git = Command::new("git").args(["rev-parse", "HEAD"]).output();
    String::from_utf8(git.ok()?.stdout).ok()
}
