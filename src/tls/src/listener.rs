// SPDX-License-Identifier: Apache-2.0
//! One listener's TLS certificates, and the files that they are reloaded from.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use corqtt_port::locks::lock;
use corqtt_settings::TlsSettings;
use corqtt_settings::reload::Outcome;
use corqtt_shards::Certificates;

use super::anchors::Anchors;
use super::terms;

/// Clones share the certificates.
#[derive(Clone, Debug)]
pub struct ListenerCertificates {
    listener: String,
    files: TlsSettings,
    certificates: Arc<Certificates>,
    /// Those of the current `ca-cert`, from which a reload learns what was removed.
    anchors: Arc<Mutex<Option<Arc<Anchors>>>>,
}

impl ListenerCertificates {
    /// # Errors
    /// When a file is unreadable or invalid, or does not match the others.
    pub fn read(listener: &str, files: &TlsSettings) -> anyhow::Result<Self> {
        let (terms, anchors) = terms(files, None, None)?;
        Ok(Self {
            listener: listener.to_owned(),
            files: files.clone(),
            certificates: Arc::new(Certificates::new(Arc::new(terms))),
            anchors: Arc::new(Mutex::new(anchors)),
        })
    }

    pub fn certificates(&self) -> Arc<Certificates> {
        self.certificates.clone()
    }

    pub fn files(&self) -> Vec<PathBuf> {
        let files = &self.files;
        let own = [&files.server_cert, &files.server_key].into_iter();
        let all = own.chain(&files.ca_cert).chain(&files.crl);
        all.chain(&files.server_chain).cloned().collect()
    }

    /// Reads the files again. A bad file leaves all the old ones in force.
    pub fn reload(&self) -> Outcome {
        let mut anchors = lock(&self.anchors);
        let (what, earlier) = ("certificates", self.certificates.current());
        match terms(&self.files, Some(&earlier), anchors.as_deref()) {
            Ok((terms, current)) => {
                *anchors = current;
                self.certificates.exchange(Arc::new(terms));
                Outcome::taken_over(what, &self.listener)
            }
            Err(error) => Outcome::kept(what, &self.listener, format!("{error:#}")),
        }
    }
}
