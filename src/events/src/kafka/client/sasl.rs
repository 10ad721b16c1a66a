// SPDX-License-Identifier: Apache-2.0
//! The SASL login of a new connection.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use rsasl::prelude::{Mechname, SASLClient, SASLConfig, Session};

use super::connection::Connection;
use super::failure::{Failure, describe};
use crate::kafka::config::{KafkaOptions, Sasl};

/// Opens a connection, and logs in if the settings have a login.
pub(super) async fn connect(options: &KafkaOptions, address: &str) -> Result<Connection, Failure> {
    let mut connection = Connection::open(options, address).await?;
    if let Some(sasl) = &options.sasl {
        agree_on(&mut connection, sasl.mechanism).await?;
        authenticate(&mut connection, sasl).await?;
    }
    Ok(connection)
}

async fn agree_on(connection: &mut Connection, mechanism: &'static str) -> Result<(), Failure> {
    let request = SaslHandshakeRequest::default().with_mechanism(mechanism.into());
    let response = connection.call(&request).await?;
    let Some(code) = ResponseError::try_from_code(response.error_code) else {
        return Ok(());
    };
    let names: Vec<_> = response.mechanisms.iter().map(|name| &**name).collect();
    let offered = match names.join(", ") {
        none if none.is_empty() => "the listener has no SASL".to_owned(),
        some => format!("the listener offers {some}"),
    };
    Err(Failure::of_code(code, Some(&offered)))
}

async fn authenticate(connection: &mut Connection, sasl: &Sasl) -> Result<(), Failure> {
    let mut session = session(sasl).map_err(Failure::authentication)?;
    let mut challenge: Option<Bytes> = None;
    loop {
        let mut token = Vec::new();
        let state = session.step(challenge.as_deref(), &mut token);
        let state = state.map_err(Failure::authentication)?;
        if state.has_sent_message() {
            challenge = Some(send_token(connection, token).await?);
        }
        if state.is_finished() {
            return Ok(());
        }
    }
}

fn session(sasl: &Sasl) -> anyhow::Result<Session> {
    let (username, password) = (sasl.username.clone(), sasl.password.expose().to_owned());
    let client = SASLClient::new(SASLConfig::with_credentials(None, username, password)?);
    let mechanism = Mechname::parse(sasl.mechanism.as_bytes())?;
    Ok(client.start_suggested(&[mechanism])?)
}

/// Returns the broker's challenge.
async fn send_token(connection: &mut Connection, token: Vec<u8>) -> Result<Bytes, Failure> {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(token.into());
    let response = connection.call(&request).await?;
    if let Some(code) = ResponseError::try_from_code(response.error_code) {
        let error = describe(code, response.error_message.as_deref());
        return Err(Failure::authentication(error));
    }
    if let Ok(lifetime_ms @ 1..) = u64::try_from(response.session_lifetime_ms) {
        // early enough for a request that is under way
        connection.expire_after(Duration::from_millis(lifetime_ms / 4 * 3));
    }
    Ok(response.auth_bytes)
}
