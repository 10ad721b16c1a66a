// SPDX-License-Identifier: Apache-2.0
//! Decides the shards' claims of client ids: at once, or through the cluster's log.
//!
//! A claim waits for its turn in the node's next batch. A claim that is refused before its turn never reaches Raft. Only a
//! claim that was sent and got no verdict has to be withdrawn.

use std::sync::Arc;
use std::time::Duration;

use corqtt_port::claims::{self, FromCluster};
use corqtt_port::kernel::wall_ms;
use corqtt_port::locks::lock;
use tokio::time::{Instant, sleep};

use super::{Member, RETRY};
use crate::entry::{Claim, ClientEntry, Delta};
use crate::machine::{Answer, ClientRow, Kind, Verdict};
use crate::own::{ConnectDecision, ConnectRequest};
use crate::raft::{Agreed, BatchError};

/// The polling period while a claim has to wait, for example for a lease.
const WAIT_PERIOD: Duration = Duration::from_millis(50);

impl Member {
    pub(super) fn claim(self: &Arc<Self>, asked: claims::Claim, has_will: bool) {
        let proposer = self.proposer();
        let (row, applied) = proposer.client(&asked.client_id);
        if !self.has_to_wait(&asked, row.as_ref(), has_will) {
            return self.decide(asked, (row, applied), has_will);
        }
        let member = self.clone();
        proposer.spawn(async move {
            let until = Instant::now() + member.queued_max();
            let row = || member.proposer().client(&asked.client_id).0;
            while member.has_to_wait(&asked, row().as_ref(), has_will) && Instant::now() < until {
                // an open claim of the client cannot end while this node is cut off
                if lock(&member.clients).is_claimed(&asked.client_id)
                    && !member.lease.is_current()
                    && !member.may_elect()
                {
                    return member.answer(&asked, claims::Verdict::Unknown);
                }
                sleep(WAIT_PERIOD).await;
            }
            member.answer(&asked, claims::Verdict::Again);
        });
    }

    /// Whether a claim would be refused now for a temporary reason: an earlier claim of its client is open, another user's
    /// clean session has just ended here, or the claim needs a lease that has lapsed so recently that an election may be
    /// under way.
    fn has_to_wait(&self, asked: &claims::Claim, row: Option<&ClientRow>, has_will: bool) -> bool {
        let proposer = self.proposer();
        let needs_lease = has_will || !asked.clean_start || asked.expiry_secs > 0 || row.is_some();
        // the shard itself refuses a client id that another user is connected with, so such a row is about to be removed
        let is_ending = row.is_some_and(|row| {
            row.kind == Kind::Clean
                && row.connected.is_some_and(|(node, _)| node == proposer.me())
                && row.user.is_some()
                && row.user.as_deref() != asked.username.as_deref()
        });
        lock(&self.clients).is_claimed(&asked.client_id)
            || is_ending
            || needs_lease && proposer.expects_lease(&self.lease)
    }

    fn decide(
        self: &Arc<Self>,
        asked: claims::Claim,
        (row, applied): (Option<ClientRow>, u64),
        has_will: bool,
    ) {
        let proposer = self.proposer();
        if proposer.is_behind() {
            return self.answer(&asked, claims::Verdict::Behind);
        }
        let owner = row.as_ref().and_then(|row| row.user.as_deref());
        if asked.is_reserved && (owner.is_none() || owner != asked.username.as_deref()) {
            // without a lease, the tables may lack the row
            let verdict = match self.lease.is_current() {
                true => claims::Verdict::Reserved,
                false => claims::Verdict::Unknown,
            };
            return self.answer(&asked, verdict);
        }
        let request = ConnectRequest {
            client_id: (*asked.client_id).into(),
            user: asked.username.as_deref().map(Into::into),
            clean_start: asked.clean_start,
            expiry_secs: asked.expiry_secs,
        };
        let (me, now_ms) = (proposer.me(), wall_ms());
        let needs_claim = self.wills_need_claim(&asked.client_id, has_will);
        let decision =
            lock(&self.clients).admit(me, request, row.as_ref(), (applied, now_ms), needs_claim);
        match decision {
            ConnectDecision::At(number, delta) => {
                proposer.push(vec![delta]);
                let clean_start = true;
                let granted = claims::Verdict::Granted {
                    number,
                    clean_start,
                };
                self.send_earlier_wills(&asked, number);
                self.answer(&asked, granted);
            }
            // too many claims are open
            ConnectDecision::Nowhere if self.lease.is_current() && self.has_incarnation() => {
                self.answer(&asked, claims::Verdict::Behind);
            }
            ConnectDecision::Claim(claim) if self.lease.is_current() => {
                let member = self.clone();
                proposer.spawn(async move { member.agree(&asked, claim, has_will).await });
            }
            without_lease => {
                if let ConnectDecision::Claim(claim) = without_lease {
                    lock(&self.clients).answered(proposer.me(), &claim, None);
                }
                let member = self.clone();
                proposer.spawn(async move { member.await_election(&asked).await });
            }
        }
    }

    /// False between the end of an incarnation that the cluster took for dead, and the next one.
    fn has_incarnation(&self) -> bool {
        lock(&self.clients).incarnation().is_some()
    }

    /// Proposes a claim and answers the shard.
    async fn agree(&self, asked: &claims::Claim, claim: Claim, has_will: bool) {
        let proposer = self.proposer();
        let entry = self.claim_entry(claim.clone(), has_will);
        // A claim that is sent gets all of `claim_max`, however long it was queued. With one deadline for both waits, every
        // claim of a long queue would be sent just before that deadline, and be withdrawn.
        let proposing = proposer.propose_batched(entry, self.queued_max(), self.claim_max);
        let agreed = match proposing.await {
            Ok(agreed) => agreed,
            Err(unsent @ (BatchError::Overloaded | BatchError::NoLeader)) => {
                lock(&self.clients).answered(proposer.me(), &claim, None);
                return match unsent {
                    // a leader that has lost its majority still counts as reachable
                    BatchError::Overloaded if self.may_elect() => {
                        self.answer(asked, claims::Verdict::Behind)
                    }
                    _ => self.await_election(asked).await,
                };
            }
            Err(error) => {
                log::debug!(client = &*asked.client_id, error:% = error; "the claim of a client id was not committed in time");
                match self.withdraw(asked, &claim).await {
                    Some(agreed) => agreed,
                    None => return,
                }
            }
        };
        // the claim stays open during the wait for earlier wills, so its verdict still shows whether the client has connected
        // elsewhere
        if matches!(agreed.answer, Answer::Claim(Verdict::Granted { .. }))
            && proposer.applied_here(agreed.index).await
        {
            self.await_earlier_wills(&claim, agreed.index, has_will)
                .await;
            self.send_earlier_wills(asked, claim.connection);
        }
        if proposer.applied_here(agreed.index).await {
            let is_held = matches!(agreed.answer, Answer::Claim(Verdict::HeldBy(_)));
            match self.claim_agreed(&claim, &agreed.answer) {
                Some(claims::Verdict::HeldElsewhere) if is_held => {
                    self.move_session_here(asked).await
                }
                Some(verdict) => self.answer(asked, verdict),
                None => self.await_election(asked).await,
            }
        }
    }

    /// Answers a claim that cannot be made now. While an election can succeed, the claim waits for a lease and is repeated.
    /// A node that is cut off refuses it, so that the client can try another node.
    async fn await_election(&self, asked: &claims::Claim) {
        if !self.may_elect() {
            return self.answer(asked, claims::Verdict::Unknown);
        }
        let until = Instant::now() + self.queued_max();
        sleep(RETRY).await;
        while !self.lease.is_current() && Instant::now() < until {
            sleep(RETRY).await;
        }
        self.answer(asked, claims::Verdict::Again);
    }

    /// Whether an election can succeed, as far as this node can tell. The link to a dead peer outlasts that peer by many
    /// seconds, so only peers that are heard count.
    fn may_elect(&self) -> bool {
        let hand_overs = self.hand_overs.get();
        self.proposer()
            .reaches_majority(|node| hand_overs.is_none_or(|moves| !moves.is_silent(node)))
    }

    /// How long an entry may wait for its turn in a batch. This plus `claim_max` stays below `connect-timeout`.
    pub(super) fn queued_max(&self) -> Duration {
        self.claim_max * 4 / 5
    }

    /// Tries to move the session here from the node that holds it, and answers the shard. The shard repeats its claim on
    /// success, and after a failure that will pass.
    async fn move_session_here(&self, asked: &claims::Claim) {
        // three quarters of `connect-timeout`
        let limit = self.claim_max * 3 / 2;
        let verdict = match self.hand_overs.get() {
            Some(hand_overs) if hand_overs.bring(&asked.client_id, limit).await => {
                claims::Verdict::Again
            }
            _ => claims::Verdict::HeldElsewhere,
        };
        self.answer(asked, verdict);
    }

    /// Withdraws a claim that was sent and got no verdict, so that it is not granted later when its client is elsewhere.
    /// Returns the claim's verdict, or `None` if the incarnation ends first. The client is refused meanwhile if this node is
    /// cut off; the shard then gives a granted client id back.
    async fn withdraw(&self, asked: &claims::Claim, claim: &Claim) -> Option<Agreed> {
        let entry = ClientEntry::Unclaimed {
            node: claim.node,
            boot: claim.boot,
            number: claim.number,
        };
        let mut is_refused = false;
        while lock(&self.clients).incarnation() == Some(claim.boot) {
            if !is_refused && !self.may_elect() {
                is_refused = true;
                self.answer(asked, claims::Verdict::Unknown);
            }
            let proposing =
                self.proposer()
                    .propose_batched(entry.clone(), self.claim_max, self.claim_max);
            if let Ok(agreed) = proposing.await {
                return Some(agreed);
            }
            sleep(RETRY).await;
        }
        self.answer(asked, claims::Verdict::Again);
        None
    }

    /// Closes a claim that this node has applied, and translates the answer into a verdict for the shard. `None`: the claim
    /// does not count, because its incarnation has ended or has not announced all its rows yet.
    fn claim_agreed(&self, claim: &Claim, answer: &Answer) -> Option<claims::Verdict> {
        let proposer = self.proposer();
        let (row, _) = proposer.client(&claim.client_id);
        let lives = lock(&self.clients).answered(proposer.me(), claim, row.as_ref());
        if !lives && matches!(answer, Answer::Claim(Verdict::Granted { .. })) {
            // another claim has taken over this connection before it was accepted; confirm that the connection is gone
            proposer.push(vec![Delta::Disconnected {
                client_id: claim.client_id.clone(),
                connection: claim.connection,
            }]);
        }
        let is_current = lock(&self.clients).incarnation() == Some(claim.boot);
        Some(match answer {
            Answer::Claim(Verdict::Granted { .. }) if lives => claims::Verdict::Granted {
                number: claim.connection,
                clean_start: claim.clean_start,
            },
            Answer::Claim(Verdict::HeldBy(_)) => claims::Verdict::HeldElsewhere,
            Answer::Claim(Verdict::OtherUser) => claims::Verdict::OtherUser,
            Answer::Claim(Verdict::Void) => claims::Verdict::Again,
            // the client has connected elsewhere since
            Answer::Claim(Verdict::Granted { .. }) if is_current => claims::Verdict::HeldElsewhere,
            _ => return None,
        })
    }

    fn answer(&self, asked: &claims::Claim, verdict: claims::Verdict) {
        let message = FromCluster::Verdict {
            connection: asked.connection,
            client_id: asked.client_id.clone(),
            verdict,
        };
        self.mailboxes.tell(asked.shard, message);
    }
}
