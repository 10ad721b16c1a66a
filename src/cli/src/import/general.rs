// SPDX-License-Identifier: Apache-2.0
//! Translates the directives of the whole broker: persistence, the log and limits.

use std::path::{Path, PathBuf};

use log::LevelFilter;

use super::directive::{Directive, Section, split_word};
use super::report::Report;
use super::yaml::Map;

pub(super) fn persistence(
    section: &mut Section,
    settings: &mut Map,
    report: &mut Report,
) -> anyhow::Result<()> {
    let location = section.path("persistence_location")?;
    let file = section.text("persistence_file")?.map(PathBuf::from);
    let persistence = section.last("persistence");
    if let Some(written) = &persistence
        && !written.switch()?
    {
        report.note(written, "with storage-way: memory, a restart loses all sessions and messages; remove that key to keep them");
        settings.set("storage-way", "memory");
        return Ok(());
    }
    let of_file = file
        .as_deref()
        .and_then(Path::parent)
        .filter(|path| path.is_absolute());
    let path = location
        .as_deref()
        .or(of_file)
        .map(|path| own_directory(path).join("corqtt-store"));
    let place = path.as_deref().map_or_else(
        || "data/ of the working directory".into(),
        Path::to_string_lossy,
    );
    if let Some(persistence) = &persistence {
        report.note(persistence, format!("mosquitto's sessions and retained messages are not imported; the new store is in {place}"));
        settings.set("storage-way", "fjall");
    }
    settings.set_some("storage-path", path);
    Ok(())
}

/// corqtt's systemd service cannot write to the directories of mosquitto's package. Any other directory may be a volume that
/// was chosen for this data, and stays.
fn own_directory(of_mosquitto: &Path) -> PathBuf {
    match ["/var/lib/mosquitto", "/var/log/mosquitto"]
        .map(Path::new)
        .contains(&of_mosquitto)
    {
        true => of_mosquitto.with_file_name("corqtt"),
        false => of_mosquitto.to_owned(),
    }
}

const LOG_TYPES: &[(&str, LevelFilter)] = &[
    ("none", LevelFilter::Off),
    ("error", LevelFilter::Error),
    ("warning", LevelFilter::Warn),
    ("notice", LevelFilter::Info),
    ("information", LevelFilter::Info),
    ("subscribe", LevelFilter::Info),
    ("unsubscribe", LevelFilter::Info),
    ("websockets", LevelFilter::Info),
    ("internal", LevelFilter::Debug),
    ("debug", LevelFilter::Debug),
    ("all", LevelFilter::Debug),
];

pub(super) fn log(
    section: &mut Section,
    settings: &mut Map,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut level = None;
    for directive in section.all("log_type") {
        // types add up, and `none` cancels the earlier ones; the same goes for destinations
        level = match directive.choice(LOG_TYPES)? {
            LevelFilter::Off => Some(LevelFilter::Off),
            named => level.max(Some(named)),
        };
    }
    let destinations = section.all("log_dest");
    let (mut console, mut file) = (destinations.is_empty(), None);
    for directive in &destinations {
        match split_word(&directive.value) {
            ("none", _) => (console, file) = (false, None),
            ("stdout" | "stderr", _) | ("file", "/dev/stdout" | "/dev/stderr") => console = true,
            ("file", "/dev/null") => {}
            ("file", path) => file = Some((directive, directive.absolute(path)?)),
            (other @ ("syslog" | "topic" | "dlt" | "android"), _) => {
                report.note(
                    directive,
                    format!("the log goes to the console instead of {other}"),
                );
                console = true;
            }
            _ => {
                return Err(directive
                    .error("expected one of stdout, stderr, file PATH, syslog, topic, dlt, none"));
            }
        }
    }
    if level == Some(LevelFilter::Off) || !console && file.is_none() {
        settings.set("log.enable", false);
        return Ok(());
    }
    settings.set_some(
        "log.level",
        level.map(|level| level.as_str().to_lowercase()),
    );
    if let Some((directive, path)) = file {
        let path = own_directory(path.parent().unwrap_or(&path)).join("corqtt.log");
        report.note(
            directive,
            format!(
                "the log goes to {}, which corqtt rotates itself",
                path.display()
            ),
        );
        settings.set("log.output", if console { "both" } else { "file" });
        settings.set("log.filename", path);
    }
    Ok(())
}

const HOUR_SECS: i64 = 3600;
const DAY_SECS: i64 = 24 * HOUR_SECS;
pub(super) const PACKET_BYTES_MAX: i64 = 268_435_460;

/// A limit that the file does not name keeps corqtt's default.
pub(super) fn limits(
    section: &mut Section,
    settings: &mut Map,
    report: &mut Report,
) -> anyhow::Result<()> {
    let messages = section.number("max_queued_messages", -1..=i64::MAX)?;
    let bytes = section.number("max_queued_bytes", 0..=i64::MAX)?;
    // mosquitto's `drop-new` is not written, since it would make every output drop acknowledged messages
    settings.set_some("mqtt.limits.queue-messages", messages.map(|max| max.max(0)));
    settings.set_some("mqtt.limits.queue-bytes", bytes);
    settings.set_some(
        "mqtt.limits.memory-max",
        section.number("memory_limit", 0..=i64::MAX)?,
    );
    let connections = section.number("global_max_connections", -1..=i64::MAX)?;
    settings.set_some(
        "mqtt.limits.connections",
        connections.filter(|&max| max > 0),
    );

    let inflight = section.number("max_inflight_messages", 0..=65_535)?;
    let expiry = section.last("persistent_client_expiration");
    settings.set_some(
        "mqtt.options.capabilities.maximum-inflight",
        inflight.map(|max| if max == 0 { 65_535 } else { max }),
    );
    settings.set_some(
        "mqtt.options.capabilities.maximum-keepalive",
        section.number("max_keepalive", 0..=65_535)?,
    );
    settings.set_some(
        "mqtt.options.capabilities.maximum-packet-size",
        packet_bytes_max(section, report)?,
    );
    settings.set_some(
        "mqtt.options.capabilities.maximum-session-expiry-interval",
        expiry.as_ref().map(expiry_secs).transpose()?,
    );
    settings.set_some(
        "mqtt.options.capabilities.retain-available",
        section.switch("retain_available")?,
    );

    if let Some(interval) = section.last("sys_interval") {
        match interval.number(0..=65_535)? {
            0 => report.problem(
                &interval,
                "corqtt always publishes $SYS; keep clients from reading it with an ACL",
            ),
            seconds => settings.set("mqtt.options.sys-topic-resend-interval", seconds),
        }
    }
    Ok(())
}

fn packet_bytes_max(section: &mut Section, report: &mut Report) -> anyhow::Result<Option<i64>> {
    let of_packet = section
        .number("max_packet_size", 0..=i64::MAX)?
        .map(|max| max.min(PACKET_BYTES_MAX));
    let Some(directive) = section.last("message_size_limit") else {
        return Ok(of_packet);
    };
    let of_payload = directive.number(0..=PACKET_BYTES_MAX)?;
    if of_payload == 0 || of_packet.is_some_and(|max| (1..=of_payload).contains(&max)) {
        return Ok(of_packet.or(Some(0)));
    }
    report.note(
        &directive,
        "maximum-packet-size counts whole packets and disconnects; add room for topics and logins",
    );
    Ok(Some(of_payload))
}

fn expiry_secs(directive: &Directive) -> anyhow::Result<i64> {
    let units = [
        ('s', 1),
        ('h', HOUR_SECS),
        ('d', DAY_SECS),
        ('w', 7 * DAY_SECS),
        ('m', 30 * DAY_SECS),
        ('y', 365 * DAY_SECS),
    ];
    let seconds = units.into_iter().find_map(|(unit, seconds)| {
        let count: u32 = directive.first_word().strip_suffix(unit)?.parse().ok()?;
        (count > 0).then(|| (i64::from(count) * seconds).min(u32::MAX.into()))
    });
    seconds.ok_or_else(|| {
        directive.error("expected a number above 0 and s, h, d, w, m or y, as in 14d")
    })
}
