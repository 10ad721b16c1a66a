// SPDX-License-Identifier: Apache-2.0
//! Written against 0.3.0, where `default-features = false` left nothing out. Never change it.

use std::process::ExitCode;

use corqtt::settings::Settings;
use corqtt::wiring::{self, Broker, Edges};
use corqtt::{args, check, process, tls};

pub(crate) fn main() -> ExitCode {
    let _ = (Broker::start, Broker::is_serving, Broker::reload);
    let _ = (wiring::missing_here, tls::terms, tls::identity);
    let defaults = Settings::load(&args::Args::default(), Vec::new());
    assert!(check::report(&defaults).0.contains("127.0.0.1:8080"));
    process::main(Edges::Real)
}
