// SPDX-License-Identifier: Apache-2.0
//! Gives a test a process of its own. Rust's test runner starts tests as threads of one process.

use std::any::type_name_of_val;
use std::env;
use std::process::Command;

const IS_ALONE: &str = "CORQTT_TEST_IS_ALONE";

/// Runs `body`, a closure in a test function, in a new process in which no other test runs. That is for tests that measure
/// the process, or change its limits.
///
/// # Panics
/// When `body` does.
pub fn in_own_process(body: impl FnOnce()) {
    if env::var_os(IS_ALONE).is_some() {
        return body();
    }
    // the closure's type is CRATE::MODULES::TEST::{{closure}}
    let path = type_name_of_val(&body).trim_end_matches("::{{closure}}");
    let (_, test) = path.split_once("::").expect("a closure in a test");
    let output = Command::new(env::current_exe().expect("this program"))
        .args(["--exact", test, "--include-ignored", "--nocapture"])
        .env(IS_ALONE, "1")
        .output()
        .expect("this program runs again");
    let printed = String::from_utf8_lossy(&output.stdout);
    // the child's own summary would be counted as another test
    let (printed, summary) = printed
        .rsplit_once("test result: ")
        .unwrap_or((&printed, ""));
    print!("{printed}");
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    assert!(
        summary.starts_with("ok. 1 passed"),
        "{test}: {}",
        output.status
    );
}
