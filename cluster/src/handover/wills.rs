// SPDX-License-Identifier: Apache-2.0
//! No session moves between two copies of a will: it is a node that knows the second one, not the session.
//!
//! A will is sent again when its node's start ends between publishing it and taking its row away. So as long as the row is there
//! it holds that node's floor, a hand-over begins only when the wills of starts that are over have been sent, and it is void if
//! another start ends meanwhile.

use std::time::Duration;

use corqtt_port::handover::Ask;
use tokio::time::{Instant, sleep};

use super::{HandOvers, Hindrance, Outcome, Question, Response};
use crate::entry::NodeId;
use crate::machine::Machine;
use crate::threads::lock;

/// Between two looks at the wills that are due.
const LOOK_PERIOD: Duration = Duration::from_millis(20);

/// Between two questions to a peer that cannot be reached.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// The wait for the wills of starts that are over.
#[derive(Debug, Default)]
pub(super) struct Mourning {
    /// The last entry that ended one.
    death: u64,
    /// `None`: it is over.
    since: Option<Instant>,
}

impl HandOvers {
    /// Waits until no will is owed, for `holder-timeout` at most; up to which death that holds.
    pub(super) async fn await_wills(&self) -> u64 {
        loop {
            let death = self.proposer.look(Machine::last_death);
            if !self.mourns(death) {
                return death;
            }
            sleep(LOOK_PERIOD).await;
        }
    }

    /// Waits until a peer confirms that a client's wills have arrived, or is dead. The caller sets the limit.
    pub(crate) async fn await_wills_of(&self, peer: NodeId, client_id: &str, index: u64) {
        let question = Question::Wills {
            client_id: client_id.into(),
            index,
        };
        let is_gone = |tables: &Machine| !tables.node(peer).is_some_and(|row| row.is_live);
        let confirmed = async {
            while self.ask_peer(peer, &question).await.is_err() {
                sleep(ASK_AGAIN).await;
            }
        };
        tokio::select! {
            biased;
            () = self.proposer.await_tables(is_gone) => {}
            () = confirmed => {}
        }
    }

    /// The other end of [`Self::await_wills_of`]. The shard hears of the claim before it is asked.
    pub(super) async fn confirm_wills(&self, client_id: &str, index: u64) -> Outcome<Response> {
        if !self.proposer.applied_here(index).await {
            return Err(Hindrance::CutOff);
        }
        let (shard, client_id) = ((self.holder.owner)(client_id), client_id.into());
        self.ask_shard(shard, Ask::Wills { client_id }).await;
        Ok(Response::Done)
    }

    fn mourns(&self, death: u64) -> bool {
        let mut mourning = lock(&self.mourning);
        if mourning.death != death {
            *mourning = Mourning {
                death,
                since: Some(Instant::now()),
            };
        }
        mourning.since = mourning.since.filter(|since| {
            since.elapsed() < self.holder.holder_timeout && self.proposer.look(Machine::owes_wills)
        });
        mourning.since.is_some()
    }

    /// Fails if a start has ended after that one, or a will was reissued.
    pub(super) fn no_death_since(&self, death: u64) -> Outcome<()> {
        let is_last = self.proposer.look(Machine::last_death) == death;
        is_last.then_some(()).ok_or(Hindrance::Ended)
    }

    /// The lowest index at which this node has matched a will that may be sent again. Of its former start it knows nothing, and
    /// that is over only when the tables have this one.
    pub(super) fn floor_of_wills(&self) -> Option<u64> {
        let boot = lock(&self.holder.clients).boot();
        let own = self.proposer.look(|tables| tables.node(self.proposer.me()));
        if own.is_some_and(|row| row.boot == boot) {
            lock(&self.holder.wills).floor()
        } else {
            Some(0)
        }
    }
}
