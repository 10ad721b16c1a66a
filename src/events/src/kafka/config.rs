// SPDX-License-Identifier: Apache-2.0
//! The file that `bridge-path` names: comqtt's keys, and those for the buffer, routes, TLS and SASL.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corqtt_codec::TopicFilter;
use corqtt_port::bridge::Rules;
use corqtt_settings::ineffective::Selector;
use corqtt_settings::side_file::{self, Block, Field};
use corqtt_settings::{Address, BufferFull, Host, Secret, Settings, SettingsError};
use corqtt_shards::outputs::Terms;
use corqtt_tls as tls;
use kafka_protocol::records::Compression;

use super::ineffective;
use super::routes::{KeyTemplate, Route, Routes, Value};

const DEFAULT_PORT: u16 = 9092;
const DEFAULT_WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const WRITE_TIMEOUT_MAX_SECS: u64 = 3600;
const DEFAULT_MEMORY_BYTES: u64 = 64 << 20;
const BUFFER_BYTES_MAX: u64 = 1 << 50;
/// Kafka's own limit.
const TOPIC_CHARS_MAX: usize = 249;

/// The bridge's validated configuration, with defaults filled in.
#[derive(Debug)]
pub struct Config {
    pub(super) node: String,
    pub(super) kafka: KafkaOptions,
    pub(super) balancer: Balancer,
    pub(super) keeps_order: bool,
    /// Whether a publish's acknowledgement waits until its record is durable (`async: false`).
    pub(super) acks_wait: bool,
    pub(super) has_extra_fields: bool,
    pub(super) has_sequence: bool,
    pub(super) topics: Rules,
    pub(super) filters: Rules,
    pub(super) routes: Routes,
    pub(super) terms: Terms,
    /// Where a release before 0.7.0 has left its buffer.
    pub(super) directory: PathBuf,
    selector: Selector,
}

/// The values of `kafka-options.balancer`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Balancer {
    LeastBytes,
    RoundRobin,
    Fnv,
    Crc32,
}

/// How to reach Kafka.
#[derive(Debug)]
pub(super) struct KafkaOptions {
    /// `host:port` each.
    pub(super) brokers: Vec<String>,
    pub(super) compression: Compression,
    /// For each request, and for connecting.
    pub(super) timeout: Duration,
    pub(super) tls: Option<Arc<rustls::ClientConfig>>,
    pub(super) sasl: Option<Sasl>,
}

#[derive(Debug)]
pub(super) struct Sasl {
    /// The mechanism's name in Kafka's protocol.
    pub(super) mechanism: &'static str,
    pub(super) username: String,
    pub(super) password: Secret,
}

impl Config {
    /// Reads the bridge's file, and the certificates and password that it names. `None`: the bridge is off.
    ///
    /// # Errors
    /// Each problem with file, line and key.
    pub fn of(settings: &Settings) -> Result<Option<Self>, SettingsError> {
        let build = |root: &mut Block<'_>| Self::build(root, &settings.node_name);
        let file = settings.bridge.as_ref().map(|bridge| &bridge.file);
        let conf_dir = settings.conf_dir.as_deref();
        file.map(|file| side_file::read_with(conf_dir, file, build))
            .transpose()
    }

    #[cfg(test)]
    pub(super) fn parse(text: &str) -> Result<Self, SettingsError> {
        side_file::parse("b.yml", text, |root| Self::build(root, "n1"))
    }

    /// The rules and routes that no message can take.
    pub const fn selector(&self) -> &Selector {
        &self.selector
    }

    /// The terms of its queue.
    pub const fn terms(&self) -> &Terms {
        &self.terms
    }

    fn build(root: &mut Block<'_>, node: &str) -> Self {
        let mut options = root.take("kafka-options").block();
        let kafka = kafka(&mut options);
        let topic = topic(options.take("topic"));
        let balancers = [
            ("0", Balancer::LeastBytes),
            ("1", Balancer::RoundRobin),
            ("2", Balancer::Fnv),
            ("3", Balancer::Crc32),
        ];
        let balancer = choice(&options.take("balancer"), &balancers);
        let acks_wait = !options.take("async").bool().unwrap_or(false);
        // the bridge always waits for all in-sync replicas, which satisfies each of these
        let _ = options.take("required-acks").number(-1..=1);
        let mut rules = root.take("rules").block();
        let routes = root.take("routes").items().into_iter();
        let routes = Vec::from_iter(routes.map(|item| route(&mut item.block())));
        let topics = rule_list(rules.take("topics"));
        let (terms, directory) = buffer(&mut root.take("buffer").block(), node, acks_wait);
        Self {
            selector: ineffective::check(&topics, &routes),
            node: node.to_owned(),
            kafka,
            balancer: balancer.unwrap_or(Balancer::LeastBytes),
            keeps_order: root.take("keep-order").bool().unwrap_or(true),
            acks_wait,
            has_extra_fields: root.take("extra-fields").bool().unwrap_or(false),
            has_sequence: root.take("sequence").bool().unwrap_or(false),
            topics: Rules::new(&topics),
            filters: Rules::new(&rule_list(rules.take("filters"))),
            routes: Routes::new(topic, routes),
            terms,
            directory,
        }
    }
}

/// One line for `--check`.
impl fmt::Display for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let topic = self.routes.default_topic.as_str();
        let brokers = self.kafka.brokers.join(",");
        let is_async = !self.acks_wait;
        write!(f, "Kafka topic {topic} at {brokers}, async: {is_async}")?;
        match self.terms.is_in_memory {
            true => write!(f, ", buffer in memory only"),
            false => Ok(()),
        }
    }
}

fn kafka(options: &mut Block<'_>) -> KafkaOptions {
    let brokers = options.take("brokers").required();
    let is_named = brokers.is_present();
    let brokers = brokers.items();
    if is_named && brokers.is_empty() {
        options.refuse("brokers must list at least one HOST:PORT");
    }
    let brokers = brokers.iter().map(|item| item.parse("HOST:PORT", broker));
    let codecs = [
        ("0", Compression::None),
        ("1", Compression::Gzip),
        ("2", Compression::Snappy),
        ("3", Compression::Lz4),
        ("4", Compression::Zstd),
    ];
    let timeout = options.take("write-timeout");
    let timeout = timeout.duration(WRITE_TIMEOUT_MAX_SECS);
    KafkaOptions {
        brokers: brokers.flatten().collect(),
        compression: choice(&options.take("compression"), &codecs).unwrap_or(Compression::None),
        timeout: timeout
            .filter(|timeout| !timeout.is_zero())
            .unwrap_or(DEFAULT_WRITE_TIMEOUT),
        tls: if_present(options.take("tls")).and_then(|mut block| client_tls(&mut block)),
        sasl: if_present(options.take("sasl")).and_then(|mut block| sasl(&mut block)),
    }
}

fn broker(text: &str) -> Option<String> {
    let text = text.trim();
    let with_port = || Address::read(&format!("{text}:{DEFAULT_PORT}"));
    let address = Address::read(text).or_else(with_port)?;
    (address.host != Host::All && address.port != 0).then(|| address.to_string())
}

fn client_tls(block: &mut Block<'_>) -> Option<Arc<rustls::ClientConfig>> {
    let authorities = block.take("ca-cert").path();
    let (chain, key) = (block.take("client-cert"), block.take("client-key"));
    let (chain, key) = (chain.path(), key.path());
    if chain.is_some() != key.is_some() {
        block.refuse("client-cert and client-key must be named together");
    }
    let identity = chain.as_deref().zip(key.as_deref());
    let config = tls::client(authorities.as_deref(), identity);
    config
        .map_err(|error| block.refuse(format_args!("{error:#}")))
        .ok()
}

fn sasl(block: &mut Block<'_>) -> Option<Sasl> {
    let mechanisms = [
        ("plain", "PLAIN"),
        ("scram-sha-256", "SCRAM-SHA-256"),
        ("scram-sha-512", "SCRAM-SHA-512"),
    ];
    let mechanism = choice(&block.take("mechanism").required(), &mechanisms);
    let username = block.take("username").required().text();
    let field = block.take("password-file").required();
    let path = field.path()?;
    let password = match side_file::read_text(&path) {
        Ok(text) => text.trim_end_matches(['\r', '\n']).to_owned(),
        Err(error) => {
            field.refuse(format_args!("cannot read {}: {error}", path.display()));
            return None;
        }
    };
    if password.is_empty() {
        field.refuse(format_args!("{} is empty", path.display()));
    }
    Some(Sasl {
        mechanism: mechanism?,
        username: username?,
        password: Secret::new(password),
    })
}

fn topic(field: Field<'_>) -> String {
    let expected = "a Kafka topic: up to 249 letters, digits, '.', '_' and '-'";
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let topic = field.required().parse(expected, |text| {
        let is_valid = text.len() <= TOPIC_CHARS_MAX && text.bytes().all(is_legal);
        (is_valid && !matches!(text, "." | "..")).then(|| text.to_owned())
    });
    topic.unwrap_or_default()
}

fn rule_list(field: Field<'_>) -> Vec<String> {
    let expected = "a rule in which + and # are whole levels, and # is the last one";
    let read = |text: &str| Rules::is_valid(text).then(|| text.to_owned());
    let items = field.items();
    let rules = items.iter().filter_map(|item| item.parse(expected, read));
    rules.collect()
}

fn route(block: &mut Block<'_>) -> Route {
    let filter = block.take("filter").required();
    let filter = filter.parse("an MQTT topic filter without $share", |text| {
        let filter = TopicFilter::parse(text).ok()?;
        (!filter.is_shared()).then(|| text.to_owned())
    });
    let placeholders = "a text in which each % begins %c, %u, %t, %n or %%";
    let values = [("json", Value::Json), ("raw", Value::Raw)];
    Route {
        filter: filter.unwrap_or_default(),
        topic: topic(block.take("topic")),
        key: block.take("key").parse(placeholders, KeyTemplate::parse),
        value: choice(&block.take("value"), &values).unwrap_or(Value::Json),
    }
}

fn buffer(block: &mut Block<'_>, node: &str, acks_wait: bool) -> (Terms, PathBuf) {
    let (memory, disk) = (block.take("memory-bytes"), block.take("disk-bytes"));
    let memory_bytes = memory.bytes(0..=BUFFER_BYTES_MAX);
    let disk_bytes = disk.bytes(0..=BUFFER_BYTES_MAX);
    if disk_bytes == Some(0) && acks_wait {
        disk.refuse("0 needs async: true, since acknowledgements wait for the store");
    } else if disk_bytes == Some(0) && memory_bytes == Some(0) {
        disk.refuse("must not be 0 while memory-bytes is 0");
    }
    let policies = [
        ("drop-oldest", BufferFull::DropOldest),
        ("refuse", BufferFull::Refuse),
        ("reject", BufferFull::Refuse),
    ];
    let default_policy = match acks_wait {
        true => BufferFull::Refuse,
        false => BufferFull::DropOldest,
    };
    let directory = block.take("path").path();
    let full = choice(&block.take("full"), &policies).unwrap_or(default_policy);
    // with `async: true` the two sizes add up
    let extra_bytes = memory_bytes.filter(|_| !acks_wait).unwrap_or(0);
    let disk_bytes = disk_bytes.map(|bytes| if bytes == 0 { 0 } else { bytes + extra_bytes });
    let terms = Terms {
        is_shared: true,
        ..full.terms(memory_bytes.unwrap_or(DEFAULT_MEMORY_BYTES), disk_bytes)
    };
    (
        terms,
        directory.unwrap_or_else(|| Path::new("data").join(node).join("bridge")),
    )
}

fn if_present(field: Field<'_>) -> Option<Block<'_>> {
    field.is_present().then(|| field.block())
}

fn choice<T: Copy>(field: &Field<'_>, choices: &[(&str, T)]) -> Option<T> {
    let words: Vec<_> = choices.iter().map(|(word, _)| *word).collect();
    field.parse(&format!("one of {}", words.join(", ")), |text| {
        let is_meant = |(word, _): &&(&str, T)| word.eq_ignore_ascii_case(text.trim());
        choices.iter().find(is_meant).map(|(_, value)| *value)
    })
}

#[cfg(test)]
mod tests {
    use corqtt_shards::QueueFull;

    use super::*;

    fn with(options: &str, rest: &str) -> Result<Config, SettingsError> {
        Config::parse(&format!(
            "kafka-options:\n  brokers: [k1:9093, k2]\n  topic: t\n  {options}\n{rest}"
        ))
    }

    #[test]
    fn absent_keys_have_the_documented_defaults() {
        let config = with("write-timeout: 0", "").expect("valid");
        assert_eq!(config.kafka.brokers, ["k1:9093", "k2:9092"]);
        assert_eq!(config.kafka.timeout, Duration::from_secs(10));
        assert_eq!(config.kafka.compression, Compression::None);
        assert_eq!(config.balancer, Balancer::LeastBytes);
        assert!(config.acks_wait && config.keeps_order && !config.has_extra_fields);
        assert_eq!(config.directory, Path::new("data/n1/bridge"));
        assert_eq!(config.terms.queue_full, Some(QueueFull::Reject));
        assert_eq!(config.terms.stored_bytes_max, None);

        let config = with("async: true", "").expect("valid");
        assert_eq!(config.terms.queue_full, Some(QueueFull::DropOldest));
        assert_eq!(config.terms.memory_bytes_max, Some(64 << 20));
    }

    #[test]
    fn the_sample_file_is_valid() {
        let sample = include_str!("../../../../configs/bridge-kafka.yml");
        Config::parse(sample).unwrap_or_else(|error| panic!("{error}"));
    }

    #[test]
    fn each_problem_names_its_line_and_key() {
        #[rustfmt::skip]
        let cases = [
            ("balancer: 4", "", "b.yml:4: kafka-options.balancer: expected one of 0, 1, 2, 3"),
            ("required-acks: 2", "", "b.yml:4: kafka-options.required-acks: expected a whole number from -1 to 1"),
            ("compresion: 1", "", "b.yml:4: kafka-options: unknown key \"compresion\""),
            ("tls: {ca-cert: absent.pem}", "", "b.yml:4: kafka-options.tls: absent.pem cannot be read"),
            ("tls: {client-cert: me.pem}", "", "b.yml:4: kafka-options.tls: client-cert and client-key"),
            ("sasl: {mechanism: plain, username: u}", "", "b.yml:4: kafka-options.sasl.password-file: is required"),
            ("", "rules: {topics: [a/#/b]}", "b.yml:5: rules.topics: expected a rule"),
            ("", "routes: [{filter: a, topic: a/b}]", "b.yml:5: routes.topic: expected a Kafka topic"),
            ("", "routes: [{filter: a, topic: b, key: '%x'}]", "b.yml:5: routes.key: expected a text"),
            ("", "routes: [{topic: b}]", "b.yml:5: routes.filter: is required"),
            ("", "buffer: {disk-bytes: 0}", "b.yml:5: buffer.disk-bytes: 0 needs async: true"),
            ("", "buffer: {full: wait}", "b.yml:5: buffer.full: expected one of drop-oldest, refuse"),
        ];
        for (options, rest, expected) in cases {
            let found = with(options, rest).expect_err(expected).to_string();
            assert!(found.starts_with(expected), "{found}");
        }
    }

    #[test]
    fn brokers_and_topic_are_required() {
        let found = Config::parse("").expect_err("an empty file").to_string();
        assert!(found.contains("kafka-options.brokers: is required"));
        assert!(found.contains("kafka-options.topic: is required"));
        let found = Config::parse("kafka-options: {brokers: [], topic: t}").expect_err("no broker");
        assert!(found.to_string().contains("brokers must list"), "{found}");
    }
}
