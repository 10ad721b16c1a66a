// SPDX-License-Identifier: Apache-2.0
//! Asks Sentinel for the master.
//!
//! The Redis library's own Sentinel client connects without a timeout, so one silent Sentinel would block a failover.

use std::collections::HashMap;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use corqtt_settings::SentinelSettings;
use redis::{AsyncConnectionConfig, Cmd, Connection, cmd};

use super::{Cause, Connector, Error, Server};

/// How long one Sentinel may take to connect, and to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Host and port; `None` for a name that the Sentinel does not monitor.
type Answer = Option<(String, u16)>;

/// What one Sentinel knows of failovers.
struct Configuration {
    /// Rises with each failover.
    epoch: u64,
    master: Server,
    /// The master that this Sentinel is replacing now.
    failing_over: Option<Server>,
}

/// One Sentinel of a deployment.
pub struct Sentinel<'a> {
    connector: &'a Connector,
    settings: &'a SentinelSettings,
    server: Server,
}

impl Connector {
    pub const fn has_sentinel(&self) -> bool {
        self.sentinel.is_some()
    }

    /// The Sentinels in the order of the settings; none without Sentinel.
    pub fn sentinels(&self) -> Vec<Sentinel<'_>> {
        let Some(settings) = &self.sentinel else {
            return Vec::new();
        };
        let addresses = settings.addresses.iter();
        let servers = addresses.filter_map(|address| Server::parse(&address.to_string()));
        let sentinel = |server| Sentinel {
            connector: self,
            settings,
            server,
        };
        servers.map(sentinel).collect()
    }

    /// Whether Sentinel has replaced `master`, or is replacing it. Asks every Sentinel, because at first only the one
    /// that leads a failover knows of it. Sentinels that do not answer in time are left out.
    pub fn is_failing_over(&self, master: &Server) -> Result<bool, Error> {
        let (answers, deadline) = (self.ask_each_sentinel()?, Instant::now() + TIMEOUT);
        let mut configurations = Vec::new();
        while let Ok(configuration) =
            answers.recv_timeout(deadline.saturating_duration_since(Instant::now()))
        {
            if configuration.failing_over.as_ref() == Some(master) {
                return Ok(true);
            }
            configurations.push(configuration);
        }
        // Sentinels of one epoch mean the same server, even if they spell its address differently
        let newest = configurations
            .iter()
            .max_by_key(|configuration| (configuration.epoch, configuration.master == *master));
        Ok(newest.is_some_and(|configuration| configuration.master != *master))
    }

    /// Asks on a thread for each Sentinel, so that a silent one does not delay the answers of the others.
    fn ask_each_sentinel(&self) -> Result<Receiver<Configuration>, Error> {
        let count = self.sentinels().len();
        let (answer, answers) = mpsc::sync_channel(count);
        for at in 0..count {
            let (connector, answer) = (self.clone(), answer.clone());
            let ask = move || {
                if let Ok(configuration) = connector.sentinels()[at].configuration() {
                    let _ = answer.send(configuration);
                }
            };
            corqtt_port::threads::spawn("store-sentinel", ask).map_err(|error| {
                Error::new(
                    Cause::Busy,
                    format!("cannot start a thread to ask a Sentinel: {error}"),
                )
            })?;
        }
        Ok(answers)
    }
}

impl Sentinel<'_> {
    /// The master, as far as this Sentinel knows.
    pub fn master(&self) -> Result<Server, Error> {
        self.ask(&mut None)
    }

    pub(super) async fn master_async(&self) -> Result<Server, Error> {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(TIMEOUT))
            .set_response_timeout(Some(TIMEOUT));
        let client = self.client()?;
        let answer = async {
            let connecting = client.get_multiplexed_async_connection_with_config(&config);
            self.question().query_async(&mut connecting.await?).await
        };
        self.read(answer.await)
    }

    /// Asks through `connection`, which is opened if needed and stays open after an answer.
    fn ask(&self, connection: &mut Option<Connection>) -> Result<Server, Error> {
        let mut open = match connection.take() {
            Some(open) => open,
            None => self.connect()?,
        };
        let master = self.read(self.question().query(&mut open))?;
        *connection = Some(open);
        Ok(master)
    }

    fn configuration(&self) -> Result<Configuration, Error> {
        let mut connection = self.connect()?;
        let mut state = cmd("SENTINEL");
        state.arg("master").arg(&self.settings.master_name);
        let state: HashMap<String, String> = state.query(&mut connection)?;
        let field = |name: &str| state.get(name).map_or("", String::as_str);
        // until a failover has ended, these fields have the old master's address
        let monitored = Server::parse(&format!("{}:{}", field("ip"), field("port")));
        Ok(Configuration {
            epoch: field("config-epoch").parse().unwrap_or(0),
            master: self.ask(&mut Some(connection))?,
            failing_over: monitored.filter(|_| field("flags").contains("failover_in_progress")),
        })
    }

    fn connect(&self) -> Result<Connection, Error> {
        let opened = self.client()?.get_connection_with_timeout(TIMEOUT);
        let connection = opened.map_err(|error| self.failed(error))?;
        connection.set_read_timeout(Some(TIMEOUT))?;
        Ok(connection)
    }

    fn client(&self) -> Result<redis::Client, Error> {
        self.connector.sentinel_client(self.settings, &self.server)
    }

    fn question(&self) -> Cmd {
        let mut question = cmd("SENTINEL");
        question
            .arg("get-master-addr-by-name")
            .arg(&self.settings.master_name);
        question
    }

    fn read(&self, answer: redis::RedisResult<Answer>) -> Result<Server, Error> {
        match answer.map_err(|error| self.failed(error))? {
            Some((host, port)) => Ok(Server { host, port }),
            None => Err(Error::settings(format!(
                "Sentinel {} monitors no master named {}; check sentinel.master-name",
                self.server, self.settings.master_name
            ))),
        }
    }

    fn failed(&self, error: redis::RedisError) -> Error {
        let error = Error::from(error);
        let (cause, keys) = match error.cause {
            Cause::Network => (Cause::Network, "sentinel.addrs"),
            Cause::Login => (Cause::Settings, "sentinel.username and sentinel.password"),
            _ => (Cause::Settings, "sentinel.addrs"),
        };
        let text = format!("Sentinel {}: {error}; check {keys}", self.server);
        Error::new(cause, text)
    }
}

/// A thread that reports when Sentinel names another master. It ends when this is dropped.
///
/// After a planned failover the old master accepts writes for about ten seconds, and then discards them.
pub struct MasterWatch {
    changes: Receiver<Server>,
    _alive: Sender<()>,
}

impl MasterWatch {
    pub fn start(connector: Connector, mut master: Server) -> std::io::Result<Self> {
        let (changed, changes) = mpsc::sync_channel(1);
        let (alive, dropped) = mpsc::channel();
        let watch = move || {
            let sentinels = connector.sentinels();
            let mut connection = None;
            for sentinel in sentinels.iter().cycle() {
                loop {
                    if dropped.recv_timeout(WATCH_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                        return;
                    }
                    let Ok(named) = sentinel.ask(&mut connection) else {
                        break;
                    };
                    if named != master && changed.try_send(named.clone()).is_ok() {
                        master = named;
                    }
                }
            }
        };
        corqtt_port::threads::spawn("store-sentinel", watch)?;
        Ok(Self {
            changes,
            _alive: alive,
        })
    }

    /// The new master, once after each change.
    pub fn poll(&self) -> Option<Server> {
        self.changes.try_recv().ok()
    }
}
