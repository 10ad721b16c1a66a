// SPDX-License-Identifier: Apache-2.0
//! Keeping the rules of connected clients current: renewal, lapse, revocation and expiry.

use corqtt_codec::ReasonCode;
use corqtt_port::ConnectionKey;
use corqtt_port::auth::{Action, Question, Verdict};

use crate::access::table::{Rules, Terms};
use crate::event_loop::wheel::{Timer, Wheel};
use crate::flows::access::login::will_pass;
use crate::net::connection::Stage;
use crate::net::reason::{Close, Denial, Why};
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// The most sessions that one turn examines for a renewal of their rules.
const RENEWALS_PER_TURN: usize = 128;
/// Units of work for a renewal's question, and again for its answer.
const RENEWAL_WORK: i64 = 8;
/// A renewal that failed is repeated after one to two times this (ms), so that the clients of a shard spread out.
const RETRY_MS: u64 = 1000;

impl Shard {
    /// Gives a connected session new rules and their deadlines.
    pub(super) fn apply_terms(&mut self, session: SessionSlot, terms: Terms) {
        let had_lapsed = matches!(self.access.rules(session), Rules::Lapsed(_));
        let sees_all = terms.acl.as_ref().is_some_and(|acl| acl.grants_tenants());
        self.sessions[session]
            .session
            .set_sees_all_tenants(sees_all);
        self.limits.rates_mut().set_own(session, terms.publish_rate);
        if self.access.set_terms(session, terms) {
            self.judge_subscriptions_anew(session);
        }
        self.access_deadline(session);
        if had_lapsed {
            self.pump(session);
        }
    }

    pub(super) fn renew_by(&mut self, session: SessionSlot, at_ms: u64) {
        self.access.renew_by(session, at_ms);
        self.access_deadline(session);
    }

    /// Makes sure that a timer fires when the session's rules or credentials are next due.
    fn access_deadline(&mut self, session: SessionSlot) {
        if let Some((at_ms, timer)) = self.access.deadline(session) {
            self.timers
                .schedule_by(timer, at_ms, self.now.mono_ms, Timer::Access(session));
        }
    }

    /// Handles a session's access timer: renewal, lapse or expiry.
    pub(crate) fn access_timer(&mut self, session: SessionSlot) {
        let now_ms = self.now.mono_ms;
        let tick = Wheel::tick_now(now_ms);
        if self.access.handle_timeout(session, tick, now_ms) {
            let cause = "its credentials have expired".into();
            return self.end_access(session, ReasonCode::MAXIMUM_CONNECT_TIME, cause, true);
        }
        self.access_deadline(session);
    }

    /// Asks for the rules of the sessions that are due, and ends those of deleted users, some in each turn.
    pub(crate) fn renew_rules(&mut self) {
        if !self.access.deletions().is_empty() {
            self.end_sessions_of_deleted_users();
        }
        for _ in 0..RENEWALS_PER_TURN {
            if !self.access.may_renew() {
                return;
            }
            let Some((session, key)) = self.access.poll_renewal() else {
                continue;
            };
            self.budget.spend(RENEWAL_WORK);
            let acl = match self.access.rules(session) {
                Rules::Acl(acl) | Rules::Lapsed(acl) => Some(acl.clone()),
                Rules::Unknown | Rules::Unrestricted => None,
            };
            let slot = self.sessions[session].connection;
            let password = self.access.password(session);
            let mut question = Question {
                connection: key,
                ..self.question(slot, Action::Renew { acl, password })
            };
            // the certificate may be what names the tenant
            if self.sessions[session].member.is_some() {
                question.identity = self.with_certificate(slot, question.identity);
            }
            if let Some(verdict) = self.access.ask(question) {
                self.renewal_answered(key, verdict);
            }
        }
    }

    pub(crate) fn renewal_answered(&mut self, key: ConnectionKey, verdict: Verdict) {
        let Some(session) = self.access.renewed(key) else {
            return;
        };
        self.budget.spend(RENEWAL_WORK);
        let (reason, cause) = match verdict {
            Verdict::Renew(permissions) => {
                return self.apply_terms(session, Terms::new(permissions, self.now.mono_ms));
            }
            Verdict::Refuse { reason, cause } => (reason, cause),
            Verdict::Deny(reason) => (reason, "not authorized".into()),
            // an auth provider that does not support renewals
            _ => (ReasonCode::SERVER_UNAVAILABLE, Box::default()),
        };
        if will_pass(reason) {
            let pause_ms = RETRY_MS + self.router.random() % RETRY_MS;
            self.renew_by(session, self.now.mono_ms + pause_ms);
        } else {
            // the end of a login leaves its last rules to judge the will; any other refusal puts those rules in doubt
            let keep_will = reason == ReasonCode::BAD_USER_NAME_OR_PASSWORD;
            self.end_access(session, ReasonCode::NOT_AUTHORIZED, cause, keep_will);
        }
    }

    /// Closes a session's connection because its access has ended.
    pub(crate) fn end_access(
        &mut self,
        session: SessionSlot,
        reason: ReasonCode,
        cause: Box<str>,
        keep_will: bool,
    ) {
        let of_session = &self.sessions[session];
        let slot = of_session.connection;
        let username = of_session.session.username().map(Into::into);
        let why = Why::Denied(Box::new(Denial { username, cause }));
        let connection = &self.connections[slot];
        if connection.closing {
            return;
        }
        if connection.stage != Stage::Live {
            return self.refuse_why(slot, None, ReasonCode::NOT_AUTHORIZED, why);
        }
        let close = Close {
            reason: Some(self.obscured_reason(reason)),
            why,
            keep_will,
        };
        self.connections.close_soon(slot, close);
    }
}
