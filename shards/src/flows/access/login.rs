// SPDX-License-Identifier: Apache-2.0
//! Logins: the question to the auth provider at CONNECT, the handling of its verdict, and who owns a session.

mod client_id;

use corqtt_codec::{Connect, ReasonCode, namespace};
use corqtt_port::auth::{self, Grant, Identity, Login, LoginKey, Owner, Proof, Question, Verdict};
use corqtt_topics::acl::{Action, Matching, Names};

use crate::access::table::{Granted, Judged, Terms, at_ms};
use crate::flows::access::judge::Ruling;
use crate::mqtt::pending::{Admitted, Pending};
use crate::net::reason::{Close, Denial, Why};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// Whether the auth provider could not decide, because it is busy or its source fails.
pub(super) const fn will_pass(reason: ReasonCode) -> bool {
    matches!(
        reason,
        ReasonCode::SERVER_UNAVAILABLE | ReasonCode::SERVER_BUSY
    )
}

impl Shard {
    /// An identity with the connection's address and listener, and without a certificate or login.
    pub(crate) fn identity(
        &self,
        slot: ConnectionSlot,
        client_id: &str,
        username: Option<&str>,
    ) -> Identity {
        let connection = &self.connections[slot];
        Identity {
            client_id: client_id.into(),
            username: username.map(Into::into),
            remote: connection.peer.to_string().into(),
            listener: Some(connection.listener),
            certificate: None,
            login: None,
        }
    }

    /// Adds the certificate that the connection's client has shown.
    pub(super) fn with_certificate(&self, slot: ConnectionSlot, identity: Identity) -> Identity {
        let layers = self.connections[slot].layers.as_ref();
        let certificate = layers.and_then(|layers| layers.transport.peer_certificate());
        Identity {
            certificate: certificate.map(Into::into),
            ..identity
        }
    }

    /// A question to the auth provider about a live connection.
    pub(crate) fn question(&self, slot: ConnectionSlot, action: auth::Action) -> Question {
        let session = self.connections[slot].session;
        let state = &self.sessions[session].session;
        Question {
            connection: self.connections.key(slot),
            identity: Identity {
                login: self.access.login(session),
                ..self.identity(slot, state.client_id(), state.qualified_user())
            },
            wish: action,
        }
    }

    /// The question to the auth provider about a CONNECT; `None` if there is nothing to ask.
    pub(crate) fn connect_question(
        &self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        client_id: &str,
    ) -> Option<Question> {
        if !self.access.is_on() && connect.authentication_method.is_none()
            || !self.connections[slot].privileges.needs_login()
        {
            return None;
        }
        Some(Question {
            connection: self.connections.key(slot),
            identity: self.with_certificate(slot, self.identity(slot, client_id, connect.username)),
            wish: auth::Action::Connect {
                version: connect.version,
                password: connect.password.map(Into::into),
                method: connect.authentication_method.map(Into::into),
                data: connect.authentication_data.map(Into::into),
                will_topic: self.will_topic(slot, connect).map(Into::into),
            },
        })
    }

    /// Handles the auth provider's verdict on a CONNECT, or on a step of an AUTH exchange. `packet` holds the CONNECT.
    pub(crate) fn connect_verdict(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        packet: &[u8],
        assigned: Option<Box<str>>,
        verdict: Verdict,
    ) {
        let grant = match &verdict {
            Verdict::Grant(grant) => Some(&**grant),
            _ => None,
        };
        let imposed = self.imposed_id(slot, connect, grant);
        let owner = imposed
            .as_ref()
            .ok()
            .and_then(|id| Some(self.shard_of(id.as_ref()?)));
        let (granted, data) = match verdict {
            Verdict::Grant(grant) => match owner.filter(|owner| *owner != u64::from(self.me.0)) {
                Some(owner) => return self.move_with_grant(slot, owner, packet, grant),
                None => self.granted(slot, *grant),
            },
            Verdict::Allow | Verdict::Filters(_) => (self.allowed(slot), Box::default()),
            Verdict::Authenticated { data } => (self.allowed(slot), data),
            Verdict::Continue { data } => {
                return self.challenge(slot, connect, packet, assigned, &data);
            }
            // [MQTT5-3.1.4-2] [MQTT5-4.12.0-4]
            Verdict::Refuse { reason, cause } => {
                return self.deny(slot, connect, connect.username, reason, cause);
            }
            Verdict::Deny(reason) => {
                let obscure = self.config.mqtt.options.obscure_not_authorized;
                let reason = if obscure {
                    ReasonCode::UNSPECIFIED_ERROR
                } else {
                    reason
                };
                return self.refuse(slot, connect, reason, "not authorized");
            }
            Verdict::Renew(_) => {
                return self.refuse(slot, connect, ReasonCode::NOT_AUTHORIZED, "not authorized");
            }
        };
        let mut admitted = Admitted {
            assigned,
            // [MQTT5-4.12.0-5] [MQTT5-4.12.0-6] CONNACK names the method of CONNECT, or none
            authentication: connect
                .authentication_method
                .map(|method| (method.into(), data)),
            granted: self.access.is_on().then(|| Box::new(granted)),
            ..Admitted::default()
        };
        let cause = match imposed {
            Ok(id) => {
                admitted.impose(connect, id);
                self.forbidden_will(slot, connect, &admitted)
            }
            Err(cause) => Some(cause.into()),
        };
        match cause {
            None => self.enter_as_user(slot, connect, packet, admitted),
            Some(cause) => {
                let username = admitted.owner(connect).name();
                self.deny(slot, connect, username, ReasonCode::NOT_AUTHORIZED, cause);
            }
        }
    }

    /// Converts a grant's durations to this shard's clock. Also returns its Authentication Data.
    pub(crate) fn granted(&self, slot: ConnectionSlot, grant: Grant) -> (Granted, Box<[u8]>) {
        let granted = Granted {
            tenant: grant.tenant,
            is_id_reserved: grant.is_id_reserved,
            password: grant.password,
            login: Login {
                key: grant.key,
                proof: grant.proof,
                remote: self.connections[slot].peer.address(),
            },
            username: grant.username,
            terms: Some(Terms::new(grant.permissions, self.now.mono_ms)),
            expires_at_ms: at_ms(grant.expires_in, self.now.mono_ms),
        };
        (granted, grant.data)
    }

    /// The grant for an auth provider that only says yes, and gives no rules.
    fn allowed(&self, slot: ConnectionSlot) -> Granted {
        Granted {
            login: Login {
                key: LoginKey::Username,
                proof: Proof::Password,
                remote: self.connections[slot].peer.address(),
            },
            tenant: None,
            is_id_reserved: false,
            password: None,
            username: None,
            terms: None,
            expires_at_ms: u64::MAX,
        }
    }

    /// The cause for refusing a CONNECT whose will is forbidden by the client's rules; `None` if no will stands in the way.
    fn forbidden_will(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        admitted: &Admitted,
    ) -> Option<Box<str>> {
        let acl = admitted.granted.as_ref()?.terms.as_ref()?.acl.as_ref()?;
        let topic = &*self.will_topic(slot, connect)?;
        let names = Names {
            client_id: admitted.client_id(connect),
            username: admitted.owner(connect).username.unwrap_or_default(),
        };
        let decision = acl.judge(Action::Write, topic, names);
        // mosquitto admits such a client, and judges its will only when it is sent
        if !decision.by_list && acl.source().matching() == Matching::Mosquitto {
            return None;
        }
        let is_allowed = self.access.count(Judged::Will, decision.allowed);
        let ruling = Ruling::Of(decision);
        (!is_allowed).then(|| format!("its will for {topic} is forbidden, rule: {ruling}").into())
    }

    pub(crate) fn deny(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        username: Option<&str>,
        reason: ReasonCode,
        cause: Box<str>,
    ) {
        // under its qualified id, so that operators find the refusal in the listener's tenant
        let tenants = self.node.tenants();
        let tenant = tenants
            .of_listener(self.connections[slot].listener)
            .and_then(|name| tenants.named(name));
        let written = self
            .id_before_login(slot, connect)
            .unwrap_or(connect.client_id);
        let client_id = tenant.map_or_else(
            || written.into(),
            |tenant| namespace::qualify_id(tenant.namespace(), written),
        );
        let refused = Pending::Refused(client_id.into(), username.map(Into::into));
        self.connections[slot].pending = Some(Box::new(refused));
        let username = username.map(Into::into);
        let why = Why::Denied(Box::new(Denial { username, cause }));
        if will_pass(reason) {
            // without CONNACK, for the reason that `close_unanswered` gives
            return self
                .connections
                .close_soon(slot, Close::with_reason(reason, why));
        }
        self.refuse_why(slot, Some(connect), reason, why);
    }

    /// The user name and login that a session belongs to.
    pub(crate) fn owner(&self, session: SessionSlot) -> Owner<'_> {
        Owner {
            username: self.sessions[session].session.qualified_user(),
            login: self.access.login(session),
        }
    }

    /// The login key, such as the user name, that a client needs to take this session; `None`: the client id is enough.
    pub(crate) fn login_key(&self, session: SessionSlot) -> Option<&str> {
        let client_id = self.sessions[session].session.client_id();
        self.owner(session).key(client_id)
    }

    /// Gives a session the login and rules of its new connection, or of a re-authentication.
    pub(crate) fn log_in(&mut self, session: SessionSlot, granted: Granted) {
        self.access.set_login(session, Some(granted.login));
        let Some(terms) = granted.terms else {
            return;
        };
        self.access.set_expiry(session, granted.expires_at_ms);
        self.access.set_password(session, granted.password);
        self.apply_terms(session, terms);
        // a recent reload renewed the rules of connected sessions only, and this verdict may be older, so renew now
        // a CONNECT may have waited for the cluster for four times `connect-timeout`
        let connecting_ms = 6 * self.config.mqtt.limits.connect_timeout.as_millis() as u64;
        let asked_ms = self.now.mono_ms.saturating_sub(connecting_ms);
        if self.access.has_renewed_all_since(asked_ms) {
            self.renew_by(session, self.now.mono_ms);
        }
    }

    /// Applies a re-authentication. Returns false, and changes nothing, if the client has authenticated as another user, in
    /// another tenant, or with another kind of login key.
    pub(crate) fn log_in_again(&mut self, session: SessionSlot, granted: Granted) -> bool {
        let owner = self.owner(session);
        let username = granted.username.as_deref().or(owner.username);
        let key = owner.login.map(|login| login.key);
        let entry = &self.sessions[session];
        let tenant = namespace::split_id(entry.session.client_id())
            .0
            .map(namespace::tenant);
        let is_same = self.agreed_tenant(entry.connection, granted.tenant.as_deref()) == Ok(tenant)
            && username == owner.username
            && key.is_none_or(|key| key == granted.login.key);
        if is_same && self.access.is_on() {
            self.log_in(session, granted);
        }
        is_same
    }
}
