// SPDX-License-Identifier: Apache-2.0
//! Reads a sink's URL, and opens connections.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use corqtt_settings::side_file::{padding_hint, read_secret};
use corqtt_settings::sinks::{PostgresTarget, SinkSettings};
use corqtt_tls::database::{self, SslMode, Tls, TlsFiles};
use percent_encoding::percent_decode_str;
use tokio::task::JoinSet;
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, Error};

use super::hosts::{addresses, hosts};
use crate::{Failure, shown};

/// For an address, if another can be tried and the URL has no `connect_timeout`.
const CONNECT_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Dialer {
    config: Config,
    tls: Tls,
    timeout: Duration,
}

pub(crate) struct Connection {
    pub(crate) client: Client,
    timeout: Duration,
    /// The task that owns the socket. Dropping the set ends it.
    _driver: JoinSet<()>,
}

impl Dialer {
    /// No error quotes the URL, which may have a password.
    pub(crate) fn read(settings: &SinkSettings, target: &PostgresTarget) -> anyhow::Result<Self> {
        let url = target.url.expose();
        let (place, query) = url.split_once('?').unwrap_or((url, ""));
        let mut others: Vec<_> = query.split('&').filter(|pair| !pair.is_empty()).collect();
        // tokio-postgres leaves these to its user
        let mut take = |name: &str| {
            let is_it = |pair: &mut &str| pair.split('=').next() == Some(name);
            let (_, value) = others.extract_if(.., is_it).last()?.split_once('=')?;
            Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
        };
        let mode = take("sslmode");
        let role = take("target_session_attrs").map(|role| match &*role {
            // only a primary can take rows
            "primary" | "read-write" => Ok(TargetSessionAttrs::ReadWrite),
            "any" | "prefer-standby" => Ok(TargetSessionAttrs::Any),
            "read-only" | "standby" => Ok(TargetSessionAttrs::ReadOnly),
            _ => Err(anyhow!(
                "postgresql.url: a sink's target_session_attrs is primary, read-write or any"
            )),
        });
        let [root, chain, key] =
            ["sslrootcert", "sslcert", "sslkey"].map(|name| take(name).map(PathBuf::from));
        ensure!(
            chain.is_some() == key.is_some(),
            "postgresql.url needs both sslcert and sslkey"
        );
        let files = TlsFiles {
            authorities: settings.ca_cert.clone().or(root),
            identity: settings.identity.clone().or_else(|| chain.zip(key)),
        };
        let mode = match (mode, &files.authorities) {
            (Some(name), _) => SslMode::parse(&name).with_context(|| {
                format!("postgresql.url: sslmode is one of {}", database::SSL_MODES)
            })?,
            (None, Some(_)) => SslMode::VerifyFull,
            (None, None) => SslMode::Prefer,
        };
        ensure!(
            files.authorities.is_none() || mode >= SslMode::Require,
            "with this sslmode the database would not be verified; remove it from postgresql.url"
        );
        let config = format!("{place}?{}", others.join("&")).parse::<Config>();
        let mut config = config.map_err(|error| anyhow!(error).context("postgresql.url"))?;
        ensure!(
            config.get_user().is_some() && !config.get_hosts().is_empty(),
            "postgresql.url needs a user and a host, as in postgresql://USER@HOST/DATABASE"
        );
        let count = config.get_hosts().len();
        ensure!(
            [0, 1, count].contains(&config.get_ports().len())
                && [0, count].contains(&config.get_hostaddrs().len()),
            "postgresql.url: give each host one port, and one hostaddr or none"
        );
        // of several hosts, a standby is of no use to a sink
        let usual = if count > 1 {
            TargetSessionAttrs::ReadWrite
        } else {
            TargetSessionAttrs::Any
        };
        config.target_session_attrs(role.unwrap_or(Ok(usual))?);
        if let Some(path) = &target.password_file {
            config.password(read_secret("password-file", path).map_err(anyhow::Error::msg)?);
        }
        if config.get_application_name().is_none() {
            config.application_name("corqtt");
        }
        Ok(Self {
            config,
            tls: Tls::new(mode, &files, "the URL's ")?,
            timeout: settings.timeout,
        })
    }

    pub(crate) async fn connect(&self) -> Result<Connection, Failure> {
        let mut failure =
            Failure::NotNow("no host has an address; check postgresql.url".to_owned());
        let mut hosts = hosts(&self.config).into_iter();
        while let Some(host) = hosts.next() {
            let resolving = within(self.timeout, addresses(host)).await;
            let mut addresses = resolving
                .map_err(|late| failure = late)
                .unwrap_or_default()
                .into_iter();
            while let Some(address) = addresses.next() {
                let limit = match self.config.get_connect_timeout() {
                    Some(limit) => *limit,
                    None if hosts.len() + addresses.len() > 0 => CONNECT_MAX,
                    None => self.timeout,
                };
                match self.connect_to(&address, limit.min(self.timeout)).await {
                    Ok(connection) => return Ok(connection),
                    Err(last) => failure = last,
                }
            }
        }
        Err(failure)
    }

    async fn connect_to(&self, address: &Config, limit: Duration) -> Result<Connection, Failure> {
        let connecting = database::connect_postgres(address, &self.tls);
        let (client, socket) = within(limit, connecting)
            .await?
            .map_err(|error| self.advise_on_login(error))?;
        let mut driver = JoinSet::new();
        // the client's next request reports a broken connection
        driver.spawn(async move { drop(socket.await) });
        Ok(Connection {
            client,
            timeout: self.timeout,
            _driver: driver,
        })
    }

    fn advise_on_login(&self, error: Error) -> Failure {
        let password = self.config.get_password().map(String::from_utf8_lossy);
        match (
            error.as_db_error(),
            password.as_deref().and_then(padding_hint),
        ) {
            (Some(reply), Some(hint)) if *reply.code() == SqlState::INVALID_PASSWORD => {
                Failure::NotNow(format!("{}; {hint}", shown(reply.message(), 300)))
            }
            _ => advise(error),
        }
    }
}

impl Connection {
    /// Waits for an answer, which may be an error.
    pub(crate) async fn wait<T>(&self, request: impl Future<Output = T>) -> Result<T, Failure> {
        within(self.timeout, request).await
    }

    /// The rows of one or more statements, as text.
    pub(crate) async fn query(&self, statements: &str) -> Result<Vec<Vec<String>>, Failure> {
        let answers = self.wait(self.client.simple_query(statements)).await?;
        let rows = answers.map_err(advise)?.into_iter().filter_map(|answer| {
            let tokio_postgres::SimpleQueryMessage::Row(row) = answer else {
                return None;
            };
            let text = |at| {
                row.try_get(at)
                    .ok()
                    .flatten()
                    .unwrap_or_default()
                    .to_owned()
            };
            Some((0..row.len()).map(text).collect())
        });
        Ok(rows.collect())
    }

    /// Begins a transaction. Its settings end with it, as PgBouncer needs. The server's timeouts free what a writer that has
    /// vanished still holds, and rows are acknowledged to their publishers, so the commit has to be on disk.
    pub(crate) fn begin(&self) -> String {
        let limit_ms = self.timeout.as_millis();
        format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET CONSTRAINTS ALL IMMEDIATE; \
             SET LOCAL statement_timeout = {limit_ms}; SET LOCAL idle_in_transaction_session_timeout = {limit_ms}; \
             SELECT 1 WHERE CASE current_setting('synchronous_commit') WHEN 'off' \
             THEN set_config('synchronous_commit', 'local', true) END = 'never'"
        )
    }
}

async fn within<T>(limit: Duration, request: impl Future<Output = T>) -> Result<T, Failure> {
    tokio::time::timeout(limit, request).await.map_err(|_| {
        Failure::Overloaded("no answer in time; check the database, or raise timeout".to_owned())
    })
}

/// An error that is no message's fault, with the next step.
pub(crate) fn advise(error: Error) -> Failure {
    let Some(reply) = error.as_db_error() else {
        let error = anyhow!(error);
        return Failure::NotNow(format!("{error:#}; check postgresql.url and the database"));
    };
    let advice = match *reply.code() {
        SqlState::INVALID_PASSWORD => "check the user in postgresql.url, and password-file",
        SqlState::INVALID_AUTHORIZATION_SPECIFICATION => "check the user, sslmode and pg_hba.conf",
        SqlState::UNDEFINED_TABLE | SqlState::INVALID_SCHEMA_NAME => {
            "create it, or correct postgresql.table"
        }
        SqlState::INSUFFICIENT_PRIVILEGE => {
            "grant the sink's user INSERT on its table, and SELECT, INSERT and UPDATE on corqtt_sink_progress; with postgresql.unique, grant these three on both"
        }
        SqlState::WRONG_OBJECT_TYPE => "name a table in postgresql.table",
        SqlState::INVALID_COLUMN_REFERENCE => {
            "create a unique index on the columns of postgresql.unique"
        }
        SqlState::QUERY_CANCELED => "check the database's load and locks, or raise timeout",
        SqlState::OUT_OF_MEMORY => "check the database's memory and max_locks_per_transaction",
        _ => "check postgresql.url and the database's log",
    };
    let why = format!("{}; {advice}", shown(reply.message(), 300));
    match *reply.code() {
        // the memory may be that of the locks on a transaction's partitions, so a smaller batch may pass
        SqlState::QUERY_CANCELED | SqlState::OUT_OF_MEMORY => Failure::Overloaded(why),
        _ => Failure::NotNow(why),
    }
}
