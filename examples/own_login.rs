// SPDX-License-Identifier: Apache-2.0
//! corqtt with a login of your own: a device's password is the content of the file with its name.
//!
//! ```sh
//! mkdir keys && printf secret > keys/d1
//! KEYS=keys cargo run --example own_login -- --storage-way=memory
//! mosquitto_pub -u d1 -P secret -t devices/d1/state -m on
//! ```

use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::ExitCode;

use corqtt::{Authentication, Grant, Hooks, Login, Permission};
use subtle::ConstantTimeEq;

#[derive(Clone)]
struct KeyFiles(PathBuf);

impl Hooks for KeyFiles {
    async fn authenticate(&self, login: Login) -> Authentication {
        // the name comes from the network, and becomes a part of a path
        let is_plain = |name: &String| {
            (1..=64).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric())
        };
        let Some(name) = login.username.filter(is_plain) else {
            return Authentication::Unknown;
        };
        let path = self.0.join(name);
        let read = tokio::task::spawn_blocking(|| std::fs::read(path)).await;
        let password = login.password.unwrap_or_default();
        match read.unwrap_or_else(|error| Err(error.into())) {
            Ok(key) if !key.is_empty() && key.ct_eq(&password).into() => Authentication::Allow(
                Grant::no_topics().rule("devices/%u/#", Permission::ReadWrite),
            ),
            Ok(_) => Authentication::Deny,
            // the sources of the settings get their turn
            Err(error) if error.kind() == ErrorKind::NotFound => Authentication::Unknown,
            Err(error) => Authentication::Unavailable(error.to_string()),
        }
    }
}

fn main() -> ExitCode {
    let keys = std::env::var_os("KEYS").unwrap_or_else(|| "keys".into());
    corqtt::main_with(KeyFiles(keys.into()))
}
