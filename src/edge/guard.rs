// SPDX-License-Identifier: Apache-2.0
//! The files that protect the HTTP interface: its certificate, users and tokens.

use std::fmt;
use std::sync::Arc;

use anyhow::Context;
use corqtt_shards::Certificates;

use super::http::{Login, LoginTask};
use crate::reload::Outcome;
use crate::settings::{LoginSettings, TlsSettings};
use crate::tls;

/// What the files hold. Clones share it.
#[derive(Clone)]
pub(crate) struct Guard {
    login: Arc<Login>,
    tls: Option<(TlsSettings, Arc<Certificates>)>,
}

impl Guard {
    /// Reads the files, and writes nothing.
    ///
    /// # Errors
    /// A file that the settings name cannot be used.
    pub(super) fn open(settings: &LoginSettings) -> anyhow::Result<(Self, LoginTask)> {
        let read = |files: &TlsSettings| {
            let terms = tls::terms(files, None).context("dashboard.tls")?;
            anyhow::Ok((files.clone(), Arc::new(Certificates::new(Arc::new(terms)))))
        };
        let tls = settings.tls.as_ref().map(read).transpose()?;
        let (login, task) = Login::open(settings)?;
        Ok((
            Self {
                login: Arc::new(login),
                tls,
            },
            task,
        ))
    }

    pub(super) fn login(&self) -> Arc<Login> {
        self.login.clone()
    }

    /// `None`: plain HTTP.
    pub(super) fn certificates(&self) -> Option<Arc<Certificates>> {
        self.tls.as_ref().map(|(_, shown)| shown.clone())
    }

    /// Reads the files again. A bad file leaves the old one in force.
    pub(super) fn reload(&self) -> Vec<Outcome> {
        let mut outcomes = self.login.reload();
        if let Some((files, shown)) = &self.tls {
            outcomes.push(match tls::terms(files, Some(&shown.current())) {
                Ok(terms) => {
                    shown.exchange(Arc::new(terms));
                    Outcome::taken_over("certificates", "http")
                }
                Err(error) => Outcome::kept("certificates", "http", format!("{error:#}")),
            });
        }
        outcomes
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard").finish_non_exhaustive()
    }
}
