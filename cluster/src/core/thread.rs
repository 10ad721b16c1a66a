// SPDX-License-Identifier: Apache-2.0
//! Starts and stops the cluster thread and its Tokio runtime.

use std::sync::{Arc, mpsc as std_mpsc};
use std::thread::JoinHandle;

use corqtt_quic::InvalidIdentity;
use tokio::sync::oneshot;

use super::event::{CoreEvent, OwnRows};
use super::handle::Proposer;
use super::node::{Ends, Farewell, begin_with};
use super::roster::Roster;
use super::settings::{CoreError, CoreSettings, Credentials, JoinPolicy};
use super::surroundings::Real;
use crate::carrier::Carrier;
use crate::raft::RaftTiming;

/// The cluster's thread of a node.
#[derive(Debug)]
pub struct Core {
    proposer: Proposer,
    ends: Ends,
    stop: oneshot::Sender<Farewell>,
    thread: JoinHandle<()>,
}

impl Core {
    /// Begins; the sockets are bound and raft has read its log when it returns. `rows` is asked for all rows of this node
    /// at the beginning of each of its starts, on the cluster's thread; `carrier` has what the links carry beside raft.
    ///
    /// # Errors
    /// When an address or the directory cannot be used.
    pub fn start(
        settings: CoreSettings,
        rows: impl FnMut() -> OwnRows + Send + 'static,
        on_event: impl FnMut(CoreEvent) + Send + 'static,
        carrier: Arc<dyn Carrier>,
    ) -> Result<Self, CoreError> {
        Self::start_with(settings, RaftTiming::default(), rows, on_event, carrier)
    }

    /// As [`Self::start`], with other timers for raft than the default.
    ///
    /// # Errors
    /// When an address or the directory cannot be used.
    pub fn start_with(
        settings: CoreSettings,
        timing: RaftTiming,
        rows: impl FnMut() -> OwnRows + Send + 'static,
        on_event: impl FnMut(CoreEvent) + Send + 'static,
        carrier: Arc<dyn Carrier>,
    ) -> Result<Self, CoreError> {
        Self::start_with_policy(
            settings,
            timing,
            JoinPolicy::default(),
            rows,
            on_event,
            carrier,
        )
    }

    /// As [`Self::start_with`], with another policy for joining than the default.
    ///
    /// # Errors
    /// When an address or the directory cannot be used.
    pub fn start_with_policy(
        settings: CoreSettings,
        timing: RaftTiming,
        policy: JoinPolicy,
        rows: impl FnMut() -> OwnRows + Send + 'static,
        on_event: impl FnMut(CoreEvent) + Send + 'static,
        carrier: Arc<dyn Carrier>,
    ) -> Result<Self, CoreError> {
        Self::start_with_roster(settings, timing, policy, None, rows, on_event, carrier)
    }

    /// As [`Self::start_with_policy`], for a node that may follow a roster.
    ///
    /// # Errors
    /// When an address or the directory cannot be used.
    pub fn start_with_roster(
        settings: CoreSettings,
        timing: RaftTiming,
        policy: JoinPolicy,
        roster: Option<Roster>,
        rows: impl FnMut() -> OwnRows + Send + 'static,
        on_event: impl FnMut(CoreEvent) + Send + 'static,
        carrier: Arc<dyn Carrier>,
    ) -> Result<Self, CoreError> {
        let (begun, beginning) = std_mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .max_blocking_threads(4)
                .build();
            match runtime {
                Ok(runtime) => {
                    runtime.block_on(async {
                        let real = Real(timing);
                        let begin =
                            begin_with(settings, policy, roster, rows, on_event, carrier, &real);
                        match begin.await {
                            Ok(node) => {
                                let ends = node.ends();
                                if begun.send(Ok((node.proposer(), ends))).is_ok() {
                                    node.run(stopped).await;
                                }
                            }
                            Err(error) => drop(begun.send(Err(error))),
                        }
                    });
                    // what waits for a disk or a name is not waited for
                    runtime.shutdown_background();
                }
                Err(error) => {
                    let _ = begun.send(Err(CoreError(format!(
                        "the cluster's thread cannot begin: {error}"
                    ))));
                }
            }
        };
        let thread = std::thread::Builder::new()
            .name("cluster".to_owned())
            .spawn(run)
            .map_err(|error| CoreError(format!("no thread for the cluster: {error}")))?;
        match beginning.recv() {
            Ok(Ok((proposer, ends))) => Ok(Self {
                proposer,
                ends,
                stop,
                thread,
            }),
            Ok(Err(error)) => {
                // with it goes what it has opened
                let _ = thread.join();
                Err(error)
            }
            Err(_) => Err(CoreError(
                "the cluster's thread ended at its start".to_owned(),
            )),
        }
    }

    /// Puts questions to it.
    #[must_use]
    pub fn proposer(&self) -> Proposer {
        self.proposer.clone()
    }

    /// Shows other credentials from now on; links that are there stay. Takes 100 ms of a core for each secret.
    ///
    /// # Errors
    /// When they cannot be used: the former ones hold.
    pub fn change_credentials(&self, credentials: &Credentials) -> Result<(), CoreError> {
        let failed = |error: InvalidIdentity| CoreError(error.to_string());
        let identity = credentials.identity().map_err(failed)?;
        if let Some(gossip) = self.ends.gossip.upgrade() {
            let changed = gossip.change_seal(&identity, &credentials.secrets);
            changed.map_err(failed)?;
        }
        if let Some(endpoint) = self.ends.endpoint.upgrade() {
            endpoint.set_identity(&identity);
        }
        Ok(())
    }

    /// Tells the others that this start is over, or that the node goes for good, and ends.
    pub fn stop(self, farewell: Farewell) {
        // it has ended already, or ends now
        let _ = self.stop.send(farewell);
        if let Err(panic) = self.thread.join() {
            std::panic::resume_unwind(panic);
        }
    }
}
