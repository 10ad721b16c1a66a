// SPDX-License-Identifier: Apache-2.0
//! Finds the listeners that mosquitto would open, and decides which of them corqtt can serve together.

use std::mem;

use corqtt_settings::sources::SOURCES_MAX;

use super::access::{self, Access};
use super::conf::Conf;
use super::directive::Directive;
use super::dual_stack;
use super::files::Files;
use super::leftovers;
use super::listener::{Declared, LOCAL_ONLY, Listener, Socket};
use super::plugins::ACL_FILE;
use super::report::Report;
use super::yaml::{Map, Node};

pub(super) fn translate(
    conf: &mut Conf,
    settings: &mut Map,
    files: &mut Files,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut sections = sections(conf, report)?;
    dual_stack::join(&mut sections, report);
    let is_local_only = sections.iter().all(|(origin, ..)| origin.is_none());
    let common = Access::new(is_local_only).with(&mut conf.security, is_local_only, report)?;
    let all_are_unprotected =
        leftovers::list(&mut conf.security, report) | leftovers::list(&mut conf.general, report);
    sections.retain(|(_, _, section)| {
        let protocol = section.0.iter().rfind(|line| line.name == "protocol");
        let of_api = protocol.filter(|line| line.first_word() == "http_api");
        of_api
            .inspect(|line| {
                report.note(
                    line,
                    "the listener is left out; mqtt.http turns on corqtt's own HTTP API",
                )
            })
            .is_none()
    });
    let qos = lowest(&mut sections, "max_qos", 2, report)?;
    let aliases = lowest(&mut sections, "max_topic_alias", 65_535, report)?;

    let mut listeners = Vec::new();
    for (origin, socket, mut section) in sections {
        let access = common.clone().with(&mut section, is_local_only, report)?;
        let mut listener = Listener::read(origin, socket, access, &mut section, files, report)?;
        listener.item.is_commented_out |= all_are_unprotected;
        listeners.push(listener);
    }
    drop_overlapping(&mut listeners, report);
    let served = share_sources(&mut listeners, report);

    let none_is_left = active(&mut listeners).next().is_none();
    if none_is_left || !served.is_empty() {
        access::add_sources(&served, settings, files);
        for listener in active(&mut listeners).filter(|listener| listener.access.is_open()) {
            listener.item.block.set("auth", 0);
        }
    } else if !is_local_only {
        settings.set("auth.way", "anonymous");
    }
    let mut items: Vec<_> = listeners
        .into_iter()
        .map(|listener| listener.item)
        .collect();
    if none_is_left {
        // an empty list would open corqtt's default listeners on all interfaces
        let mut placeholder = Map::default();
        placeholder.set("address", LOCAL_ONLY);
        items.push(placeholder.into());
    }
    settings.set("mqtt.listeners", Node::List(items));
    settings.set_some("mqtt.options.capabilities.maximum-qos", qos);
    settings.set_some("mqtt.options.capabilities.topic-alias-maximum", aliases);
    Ok(())
}

fn sections(conf: &mut Conf, report: &mut Report) -> anyhow::Result<Vec<Declared>> {
    let mut found = Vec::new();
    for (line, section) in conf.listeners.drain(..) {
        let socket = Socket::of_listener(&line)?;
        found.push((Some(line), socket, section));
    }
    let mut default = mem::take(&mut conf.default_listener);
    let named = default
        .0
        .iter()
        .find(|line| matches!(&*line.name, "port" | "bind_address"));
    let implied = default.0.iter().find(|line| opens_default_listener(line));
    if let (None, Some(line)) = (named, implied) {
        report.note(line, "no listener line precedes it in its file, so it opens port 1883 on all interfaces, as in mosquitto");
    }
    match named.or(implied).cloned() {
        Some(line) => found.push((Some(line), Socket::of_default(&mut default)?, default)),
        None if found.is_empty() => found.push((None, Socket::local_only(), default)),
        None => {
            for line in &default.0 {
                report.note(line, "no listener line precedes it in its file, so it has no effect, as in mosquitto");
            }
        }
    }
    Ok(found)
}

/// mosquitto opens its default listener when an option of that listener is changed, with a few exceptions.
fn opens_default_listener(line: &Directive) -> bool {
    let word = line.first_word();
    match line.name.as_str() {
        "acl_file" | "allow_anonymous" | "auto_id_prefix" | "http_dir" | "max_topic_alias"
        | "tls_version" | ACL_FILE => false,
        "allow_zero_length_clientid" => matches!(line.switch(), Ok(false)),
        "max_connections" => !word.starts_with('-'),
        "max_qos" => word != "2",
        "protocol" => word != "mqtt",
        "tls_keyform" => word != "pem",
        "require_certificate"
        | "use_identity_as_username"
        | "use_subject_as_username"
        | "use_username_as_clientid" => !matches!(line.switch(), Ok(false)),
        _ => true,
    }
}

/// The strictest value of a limit that mosquitto has per listener, and corqtt only once.
fn lowest(
    sections: &mut [Declared],
    name: &str,
    max: i64,
    report: &mut Report,
) -> anyhow::Result<Option<i64>> {
    let mut values = Vec::new();
    for line in sections
        .iter_mut()
        .filter_map(|(.., section)| section.last(name))
    {
        values.push((line.number(0..=max)?, line));
    }
    let Some((lowest, line)) = values.iter().min_by_key(|(value, _)| *value) else {
        return Ok(None);
    };
    if values.iter().filter(|(value, _)| value == lowest).count() < sections.len() {
        report.note(line, "corqtt applies this limit to all listeners");
    }
    Ok(Some(*lowest))
}

fn drop_overlapping(listeners: &mut [Listener], report: &mut Report) {
    let mut bound = Vec::new();
    for listener in active(listeners) {
        let Socket::Tcp(address) = &listener.socket else {
            continue;
        };
        if bound.iter().any(|other| address.overlaps(other)) {
            listener.comment_out(
                "another listener has this port; give one of them another",
                report,
            );
        } else {
            bound.push(address.clone());
        }
    }
}

/// Groups the listeners that one auth source can serve, and comments out those that no source can.
fn share_sources(listeners: &mut [Listener], report: &mut Report) -> Vec<Vec<Access>> {
    let mut checking: Vec<_> = active(listeners)
        .filter(|listener| !listener.access.is_open())
        .collect();
    // a listener without clients must not take the source from one that has some
    checking.sort_by_key(|listener| listener.access.admits_nobody());
    let (mut groups, mut members) = (Vec::<Vec<Access>>::new(), Vec::new());
    for listener in checking {
        if let Some(origin) = &listener.origin
            && listener.access.admits_nobody()
        {
            report.note(origin, "this listener admits nobody, since it has neither a password_file nor allow_anonymous true");
        }
        let access = &listener.access;
        let at = groups
            .iter()
            .position(|group| group.iter().all(|other| access.fits(other)))
            .unwrap_or(groups.len());
        let mut others = groups
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != at)
            .flat_map(|(_, group)| group);
        if at == SOURCES_MAX || !others.all(|other| access.coexists(other)) {
            listener.comment_out(
"corqtt has one use_identity_as_username for all listeners, at most 16 sets of passwords and rules, and only \
one if an acl_file has no password_file; make them agree", report);
            continue;
        }
        groups.resize_with(groups.len().max(at + 1), Vec::new);
        groups[at].push(access.clone());
        members.push((listener, at));
    }
    for (listener, at) in members.into_iter().filter(|_| groups.len() > 1) {
        listener
            .item
            .block
            .set("sources", Node::texts(&[access::source_name(at)]));
    }
    groups
}

fn active(listeners: &mut [Listener]) -> impl Iterator<Item = &mut Listener> {
    listeners
        .iter_mut()
        .filter(|listener| !listener.item.is_commented_out)
}
