// SPDX-License-Identifier: Apache-2.0

//! User name and password of the generator's clients.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};

use crate::args::Args;

/// What `--user` and `--password` say. A clone numbers its connections from 0 again, so each run has the same users.
#[derive(Debug)]
pub(crate) struct Credentials {
    /// `{n}` stands for the number of the connection.
    user: String,
    password: Option<String>,
    connections: AtomicU64,
}

impl Credentials {
    /// `None`: clients are anonymous.
    pub(crate) fn parse(args: &Args) -> Result<Option<Self>> {
        let (user, password) = (args.text("user"), args.text("password"));
        ensure!(
            user.is_some() || password.is_none(),
            "--password needs --user"
        );
        Ok(user.map(|user| Self {
            user: user.to_owned(),
            password: password.map(Into::into),
            connections: AtomicU64::new(0),
        }))
    }

    /// User name and password of the next connection.
    pub(crate) fn next(&self) -> (String, Option<&str>) {
        let number = self.connections.fetch_add(1, Ordering::Relaxed);
        let user = self.user.replace("{n}", &number.to_string());
        (user, self.password.as_deref())
    }
}

impl Clone for Credentials {
    fn clone(&self) -> Self {
        Self {
            user: self.user.clone(),
            password: self.password.clone(),
            connections: AtomicU64::new(0),
        }
    }
}
