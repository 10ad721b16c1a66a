// SPDX-License-Identifier: Apache-2.0
//! The state of access control on one shard, by session slot.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use corqtt_port::ConnectionKey;
use corqtt_port::admin::ByReason;
use corqtt_port::auth::{Auth, Identity, Login, PasswordTag, Permissions, Question, Verdict};
use corqtt_topics::acl::{Acl, Action, Names};

use crate::access::ban_list::Bans;
use crate::access::deletions::Deletions;
use crate::event_loop::wheel::Earliest;
use crate::hooks::calls::HookCalls;
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::tenants::tenancy::Tenancy;

/// The most renewals of rules that a shard has asked the auth provider for and that are not answered yet.
const RENEWALS_MAX: usize = 256;
/// The connection slot that marks a question to the auth provider as a renewal. No other question uses this slot.
const RENEWAL_SLOT: u32 = u32::MAX - 1;
/// A time that never comes (monotonic ms).
const NEVER: u64 = u64::MAX;
const JUDGED_NAMES: [&str; 4] = ["publish", "subscribe", "deliver", "will"];

/// What is judged by rules, as metrics name it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Judged {
    Publish,
    Subscribe,
    Deliver,
    Will,
}

/// The rules that currently apply to a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rules {
    /// The session has no connection, authentication is off, or the auth provider has given no rules.
    #[default]
    Unknown,
    /// The session may do everything.
    Unrestricted,
    Acl(Arc<Acl>),
    /// These rules were not renewed by their deadline. Nothing is allowed until a renewal succeeds.
    Lapsed(Arc<Acl>),
}

/// Whether a session gets a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    Allowed,
    Denied,
    /// The session's rules are overdue for renewal, so a QoS 1 or 2 message waits in the queue.
    Postponed,
}

/// A client's permissions, with their deadlines on the shard's clock (monotonic ms).
#[derive(Clone, Debug)]
pub(crate) struct Terms {
    pub(crate) acl: Option<Arc<Acl>>,
    pub(crate) publish_rate: Option<u32>,
    renew_at_ms: u64,
    lapses_at_ms: u64,
}

impl Terms {
    pub(crate) fn new(permissions: Permissions, now_ms: u64) -> Self {
        Self {
            acl: permissions.acl,
            publish_rate: permissions.publish_rate,
            renew_at_ms: at_ms(permissions.renew_in, now_ms),
            lapses_at_ms: at_ms(permissions.lapses_in, now_ms),
        }
    }
}

pub(crate) fn at_ms(span: Option<Duration>, now_ms: u64) -> u64 {
    let span_ms = span.and_then(|span| u64::try_from(span.as_millis()).ok());
    now_ms.saturating_add(span_ms.unwrap_or(NEVER))
}

#[derive(Debug, Default)]
struct Client {
    login: Option<Login>,
    /// Of the latest connection.
    password: Option<PasswordTag>,
    rules: Rules,
    /// These three deadlines are in monotonic ms, and apply only while the session has rules.
    renew_at_ms: u64,
    lapses_at_ms: u64,
    expires_at_ms: u64,
    /// The number of the renewal whose answer counts; 0: none.
    renewal: u32,
    /// The session is in [`Renewals::due`].
    is_due: bool,
    /// The slot's earliest entry in the timer wheel. It outlives the session.
    timer: Earliest,
}

/// Sessions whose rules are to be asked for again.
#[derive(Debug, Default)]
struct Renewals {
    due: VecDeque<SessionSlot>,
    /// The next slot of a running pass over all sessions.
    pass: Option<usize>,
    /// No question of a pass has a higher number.
    pass_number: u32,
    /// When the last pass began (monotonic ms).
    pass_at_ms: Option<u64>,
    /// Sessions by the number of their question.
    asked: HashMap<u32, SessionSlot>,
    number: u32,
}

/// Access control of one shard.
pub(crate) struct Access {
    auth: Box<dyn Auth>,
    checks_connect: bool,
    checks_publish: bool,
    checks_subscribe: bool,
    /// Authentication methods of the connections that used one, by connection slot.
    methods: HashMap<ConnectionSlot, Method>,
    clients: Vec<Client>,
    /// By session slot: some delivery may be forbidden. Kept apart from `clients`, so that a fan-out reads little memory.
    judges_deliveries: Vec<bool>,
    renewals: Renewals,
    deletions: Deletions,
    bans: Bans,
    tenancy: Tenancy,
    hooks: Option<Box<HookCalls>>,
    /// Caches the last allowed publish, because a client mostly sends many in a row to one topic.
    last_publisher: Option<SessionSlot>,
    last_topic: String,
    /// Counts by [`Judged`], each as [denied, allowed].
    decisions: [[u64; 2]; JUDGED_NAMES.len()],
}

impl Access {
    pub(crate) fn new(auth: Box<dyn Auth>) -> Self {
        Self {
            checks_connect: auth.checks_connect(),
            checks_publish: auth.checks_publish(),
            checks_subscribe: auth.checks_subscribe(),
            auth,
            methods: HashMap::new(),
            clients: Vec::new(),
            judges_deliveries: Vec::new(),
            renewals: Renewals::default(),
            deletions: Deletions::default(),
            bans: Bans::default(),
            tenancy: Tenancy::new(),
            hooks: None,
            last_publisher: None,
            last_topic: String::new(),
            decisions: Default::default(),
        }
    }

    #[inline]
    pub(crate) const fn tenancy(&mut self) -> &mut Tenancy {
        &mut self.tenancy
    }

    #[inline]
    pub(crate) const fn has_hooks(&self) -> bool {
        self.hooks.is_some()
    }

    pub(crate) fn hooks(&mut self) -> Option<&mut HookCalls> {
        self.hooks.as_deref_mut()
    }

    /// A run of PUBLISH packets takes the hooks out, and puts them back.
    pub(crate) const fn replace_hooks(
        &mut self,
        hooks: Option<Box<HookCalls>>,
    ) -> Option<Box<HookCalls>> {
        std::mem::replace(&mut self.hooks, hooks)
    }

    /// Whether this shard has had a tenant's session.
    #[inline]
    pub(crate) const fn has_tenants(&self) -> bool {
        self.tenancy.is_used()
    }

    /// Whether clients are authenticated. A session then belongs to a login key, such as a user name.
    #[inline]
    pub(crate) const fn is_on(&self) -> bool {
        self.checks_connect
    }

    /// Whether the auth provider wants to be asked about each PUBLISH.
    #[inline]
    pub(crate) const fn asks_publish(&self) -> bool {
        self.checks_publish
    }

    /// Whether the auth provider is asked about each SUBSCRIBE.
    pub(crate) const fn asks_subscribe(&self) -> bool {
        self.checks_subscribe
    }

    pub(crate) fn knows_method(&self, method: &str) -> bool {
        self.auth.knows_method(method)
    }

    /// Returns the verdict, or `None` if it will arrive later in the shard's mailbox.
    pub(crate) fn ask(&mut self, question: Question) -> Option<Verdict> {
        self.auth.ask(question)
    }

    /// As [`Auth::ask_owner_deleted`].
    pub(crate) fn ask_owner_deleted(
        &mut self,
        connection: ConnectionKey,
        owner: Identity,
    ) -> Option<Verdict> {
        self.auth.ask_owner_deleted(connection, owner)
    }

    pub(crate) fn method(&mut self, connection: ConnectionSlot) -> Option<&mut Method> {
        self.methods.get_mut(&connection)
    }

    pub(crate) fn set_method(&mut self, connection: ConnectionSlot, method: Method) {
        self.methods.insert(connection, method);
    }

    pub(crate) fn forget_method(&mut self, connection: ConnectionSlot) {
        if !self.methods.is_empty() {
            self.methods.remove(&connection);
        }
    }

    pub(crate) fn login(&self, session: SessionSlot) -> Option<Login> {
        self.clients.get(session.index())?.login
    }

    /// Sets a session's login. Called with `None` when the session ends. Does nothing without authentication.
    pub(crate) fn set_login(&mut self, session: SessionSlot, login: Option<Login>) {
        if !self.checks_connect {
            return;
        }
        if self.clients.len() <= session.index() {
            self.clients
                .resize_with(session.index() + 1, Client::default);
            self.judges_deliveries.resize(self.clients.len(), false);
        }
        self.clients[session.index()].login = login;
    }

    pub(crate) fn rules(&self, session: SessionSlot) -> &Rules {
        let client = self.clients.get(session.index());
        client.map_or(&Rules::Unknown, |client| &client.rules)
    }

    /// Gives rules to a session with a login. Returns true if they have changed; a new ACL then judges every delivery until
    /// [`Access::set_judges_deliveries`].
    pub(crate) fn set_terms(&mut self, session: SessionSlot, terms: Terms) -> bool {
        let client = &mut self.clients[session.index()];
        client.renew_at_ms = terms.renew_at_ms;
        client.lapses_at_ms = terms.lapses_at_ms;
        client.renewal = 0;
        self.set_rules(session, terms.acl.map_or(Rules::Unrestricted, Rules::Acl))
    }

    pub(crate) fn set_expiry(&mut self, session: SessionSlot, at_ms: u64) {
        self.clients[session.index()].expires_at_ms = at_ms;
    }

    pub(crate) fn password(&self, session: SessionSlot) -> Option<PasswordTag> {
        self.clients[session.index()].password
    }

    pub(crate) fn set_password(&mut self, session: SessionSlot, password: Option<PasswordTag>) {
        self.clients[session.index()].password = password;
    }

    /// The connection of a session has ended.
    pub(crate) fn disconnect(&mut self, session: SessionSlot) {
        if let Some(client) = self.clients.get_mut(session.index()) {
            client.renewal = 0;
            self.set_rules(session, Rules::Unknown);
        }
    }

    fn set_rules(&mut self, session: SessionSlot, rules: Rules) -> bool {
        let client = &mut self.clients[session.index()];
        let has_changed = client.rules != rules;
        if has_changed {
            self.judges_deliveries[session.index()] =
                matches!(rules, Rules::Acl(_) | Rules::Lapsed(_));
            self.last_publisher = None;
        }
        // assigned even if equal, so that sessions share the auth provider's latest `Arc`
        client.rules = rules;
        has_changed
    }

    /// Whether some delivery to this session may be forbidden, so that each has to be judged.
    #[inline]
    pub(crate) fn judges_deliveries(&self, session: SessionSlot) -> bool {
        self.judges_deliveries.get(session.index()) == Some(&true)
    }

    pub(crate) fn set_judges_deliveries(&mut self, session: SessionSlot, judges: bool) {
        self.judges_deliveries[session.index()] = judges;
    }

    /// Whether the rules of a session let it publish to `topic`; without rules it may.
    #[inline]
    pub(crate) fn may_publish<'a>(
        &mut self,
        session: SessionSlot,
        topic: &str,
        names: impl FnOnce() -> Names<'a>,
    ) -> bool {
        if self.last_publisher == Some(session) && self.last_topic == topic {
            return self.count(Judged::Publish, true);
        }
        let is_allowed = match self.rules(session) {
            Rules::Unknown | Rules::Unrestricted => return true,
            Rules::Acl(acl) => acl.judge(Action::Write, topic, names()).allowed,
            Rules::Lapsed(_) => false,
        };
        if is_allowed {
            self.last_publisher = Some(session);
            self.last_topic.clear();
            self.last_topic.push_str(topic);
        }
        self.count(Judged::Publish, is_allowed)
    }

    /// Counts a decision, and returns it.
    #[inline]
    pub(crate) const fn count(&mut self, judged: Judged, is_allowed: bool) -> bool {
        self.decisions[judged as usize][is_allowed as usize] += 1;
        is_allowed
    }

    /// How often rules allowed, or denied, by what was judged. The auth provider's verdicts on wills count too.
    pub(crate) fn decisions(&self, is_allowed: bool) -> ByReason {
        let counts = self.decisions.map(|each| each[usize::from(is_allowed)]);
        JUDGED_NAMES.into_iter().zip(counts).collect()
    }

    /// When a session's access is next due (monotonic ms), and its entry in the timer wheel.
    pub(crate) fn deadline(&mut self, session: SessionSlot) -> Option<(u64, &mut Earliest)> {
        let client = self.clients.get_mut(session.index())?;
        let lapses_at_ms = match client.rules {
            Rules::Unknown => return None,
            Rules::Acl(_) => client.lapses_at_ms,
            Rules::Unrestricted | Rules::Lapsed(_) => NEVER,
        };
        let at_ms = lapses_at_ms
            .min(client.renew_at_ms)
            .min(client.expires_at_ms);
        (at_ms != NEVER).then_some((at_ms, &mut client.timer))
    }

    /// Handles a session's timer, which has fired by `tick`. Returns true if the session's credentials have expired.
    pub(crate) fn handle_timeout(&mut self, session: SessionSlot, tick: u64, now_ms: u64) -> bool {
        let client = &mut self.clients[session.index()];
        if !client.timer.fires(tick) || client.rules == Rules::Unknown {
            return false;
        }
        let has_expired = client.expires_at_ms <= now_ms;
        if client.renew_at_ms <= now_ms {
            client.renew_at_ms = NEVER;
            if !std::mem::replace(&mut client.is_due, true) {
                self.renewals.due.push_back(session);
            }
        }
        if let Rules::Acl(acl) = &client.rules
            && client.lapses_at_ms <= now_ms
        {
            let lapsed = Rules::Lapsed(acl.clone());
            self.set_rules(session, lapsed);
        }
        has_expired
    }

    /// The rules of a session are asked for again by `at_ms`.
    pub(crate) fn renew_by(&mut self, session: SessionSlot, at_ms: u64) {
        let client = &mut self.clients[session.index()];
        client.renew_at_ms = client.renew_at_ms.min(at_ms);
    }

    /// The rules of all sessions are asked for again.
    pub(crate) fn renew_all(&mut self, now_ms: u64) {
        self.renewals.pass = Some(0);
        self.renewals.pass_at_ms = Some(now_ms);
    }

    /// Whether [`Access::renew_all`] was called at `since_ms` or later.
    pub(crate) fn has_renewed_all_since(&self, since_ms: u64) -> bool {
        self.renewals.pass_at_ms >= Some(since_ms)
    }

    /// Whether [`Access::renew_all`] still has a session to ask about, or an answer to wait for.
    pub(crate) fn is_rechecking(&self) -> bool {
        let renewals = &self.renewals;
        let is_of_pass = |number: &u32| *number <= renewals.pass_number;
        renewals.pass.is_some() || renewals.asked.keys().any(is_of_pass)
    }

    pub(crate) const fn deletions(&self) -> &Deletions {
        &self.deletions
    }

    pub(crate) const fn deletions_mut(&mut self) -> &mut Deletions {
        &mut self.deletions
    }

    /// Whether a renewal or a deletion has work for this turn.
    #[inline]
    pub(crate) fn has_renewals(&self) -> bool {
        self.may_renew() || !self.deletions.is_empty()
    }

    /// Whether [`Access::poll_renewal`] has a session to look at, and another question may be asked.
    #[inline]
    pub(crate) fn may_renew(&self) -> bool {
        let renewals = &self.renewals;
        (renewals.pass.is_some() || !renewals.due.is_empty()) && renewals.asked.len() < RENEWALS_MAX
    }

    /// Takes the next session whose rules are to be renewed, and makes a key for the question. Returns `None` if there is no
    /// such session or it has no rules; more may follow.
    pub(crate) fn poll_renewal(&mut self) -> Option<(SessionSlot, ConnectionKey)> {
        let renewals = &mut self.renewals;
        let session = match renewals.due.pop_front() {
            Some(session) => {
                self.clients[session.index()].is_due = false;
                session
            }
            None => {
                let index = renewals.pass.take()?;
                renewals.pass = Some(index + 1).filter(|next| *next < self.clients.len());
                renewals.pass_number = renewals.number.saturating_add(1);
                SessionSlot::new(index)
            }
        };
        let client = self.clients.get_mut(session.index())?;
        if client.rules == Rules::Unknown {
            return None;
        }
        renewals.number = renewals.number.checked_add(1).unwrap_or(1);
        client.renewal = renewals.number;
        renewals.asked.insert(renewals.number, session);
        let key = ConnectionKey {
            slot: RENEWAL_SLOT,
            generation: renewals.number,
        };
        Some((session, key))
    }

    /// Whether [`Access::poll_renewal`] made this key.
    pub(crate) const fn is_renewal(key: ConnectionKey) -> bool {
        key.slot == RENEWAL_SLOT
    }

    /// The session of an answered renewal, unless it has since lost its connection, got new rules, or been asked about
    /// again.
    pub(crate) fn renewed(&mut self, key: ConnectionKey) -> Option<SessionSlot> {
        let session = self.renewals.asked.remove(&key.generation)?;
        (self.clients[session.index()].renewal == key.generation).then_some(session)
    }

    pub(crate) const fn bans(&self) -> &Bans {
        &self.bans
    }

    pub(crate) const fn bans_mut(&mut self) -> &mut Bans {
        &mut self.bans
    }

    pub(crate) fn assert_invariants(&self) {
        assert_eq!(self.judges_deliveries.len(), self.clients.len());
        assert!(self.is_on() || self.clients.is_empty());
        assert!(self.renewals.asked.len() <= RENEWALS_MAX);
        self.tenancy.assert_invariants();
    }
}

/// A login that was accepted, on its way to its session.
#[derive(Debug)]
pub(crate) struct Granted {
    pub(crate) login: Login,
    /// Replaces the user name of CONNECT.
    pub(crate) username: Option<Arc<str>>,
    pub(crate) tenant: Option<Box<str>>,
    /// The client id is reserved for another user.
    pub(crate) is_id_reserved: bool,
    pub(crate) password: Option<PasswordTag>,
    /// `None`: the auth provider has given no rules, and may want to be asked about each packet instead.
    pub(crate) terms: Option<Terms>,
    /// When the credentials expire (monotonic ms).
    pub(crate) expires_at_ms: u64,
}

/// The authentication method of a live connection.
#[derive(Debug)]
pub(crate) struct Method {
    pub(crate) name: Box<str>,
    /// The broker has answered an AUTH with AUTH 0x18, and waits for the client's next step.
    pub(crate) under_way: bool,
}

impl Method {
    pub(crate) const fn new(name: Box<str>) -> Self {
        Self {
            name,
            under_way: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use corqtt_port::auth::{LoginKey, Proof};
    use corqtt_topics::acl::{self, Matching, Permission, Rule};

    use super::*;

    const FIRST: SessionSlot = SessionSlot::new(0);

    struct Silent;

    impl Auth for Silent {
        fn checks_connect(&self) -> bool {
            true
        }

        fn checks_publish(&self) -> bool {
            false
        }

        fn checks_subscribe(&self) -> bool {
            false
        }

        fn knows_method(&self, _method: &str) -> bool {
            false
        }

        fn ask(&mut self, _question: Question) -> Option<Verdict> {
            None
        }
    }

    const LOGIN: Login = Login {
        key: LoginKey::Username,
        proof: Proof::Password,
        remote: None,
    };

    /// Permissions that are due for renewal after one second, and lapse after two.
    fn terms(filter: &str) -> Terms {
        let rules = acl::Rules::new([Rule::new(filter, Permission::Write)], Matching::Longest);
        let permissions = Permissions {
            acl: Some(Arc::new(Acl::new(Vec::new(), Arc::new(rules)))),
            renew_in: Some(Duration::from_secs(1)),
            lapses_in: Some(Duration::from_secs(2)),
            publish_rate: None,
        };
        Terms::new(permissions, 0)
    }

    fn connected(sessions: usize) -> Access {
        let mut access = Access::new(Box::new(Silent));
        for session in (0..sessions).map(SessionSlot::new) {
            access.set_login(session, Some(LOGIN));
            access.set_terms(session, terms("a"));
            access.set_expiry(session, NEVER);
        }
        access
    }

    fn may_publish(access: &mut Access, topic: &str) -> bool {
        let (client_id, username) = ("c", "u");
        access.may_publish(FIRST, topic, || Names {
            client_id,
            username,
        })
    }

    #[test]
    fn the_last_publish_is_judged_anew_by_other_rules() {
        let mut access = connected(1);
        assert!(may_publish(&mut access, "a"));
        assert!(!access.set_terms(FIRST, terms("a")));
        assert!(access.set_terms(FIRST, terms("b")));
        assert!(!may_publish(&mut access, "a"));
        assert!(may_publish(&mut access, "b"));
    }

    #[test]
    fn rules_that_are_not_renewed_lapse() {
        let mut access = connected(1);
        assert!(!access.handle_timeout(FIRST, 10, 1000));
        assert!(access.has_renewals());
        assert!(may_publish(&mut access, "a"));
        assert!(!access.handle_timeout(FIRST, 20, 2000));
        assert!(!may_publish(&mut access, "a"));
    }

    #[test]
    fn a_renewal_does_not_reach_the_next_connection() {
        let mut access = connected(1);
        access.renew_all(0);
        let (_, key) = access.poll_renewal().expect("its only session");
        access.disconnect(FIRST);
        access.set_terms(FIRST, terms("b"));
        assert_eq!(access.renewed(key), None);
    }

    #[test]
    fn a_pass_reaches_everybody_with_a_bounded_number_asked() {
        let mut access = connected(1000);
        access.renew_all(0);
        let mut renewed = Vec::new();
        while access.has_renewals() {
            let mut keys = Vec::new();
            while access.has_renewals() {
                keys.extend(access.poll_renewal().map(|(_, key)| key));
            }
            assert!(keys.len() <= RENEWALS_MAX);
            renewed.extend(keys.into_iter().filter_map(|key| access.renewed(key)));
        }
        assert!(renewed.into_iter().eq((0..1000).map(SessionSlot::new)));
    }
}
