// SPDX-License-Identifier: Apache-2.0
//! The fixed structure of each page. A viewer's page has no form that changes anything.

use corqtt_login::PASSWORD_CHARS_MIN;
use maud::{Html, html};

use super::layout::{
    ACTIONS, Context, Page, error, loading, password, search, select, submit, table, text_field,
};

pub(super) fn overview(_: &Context) -> Page {
    let tiles = [
        ("clients", "Connected clients"),
        ("subscriptions", "Subscriptions"),
        ("received", "Received"),
        ("sent", "Sent"),
        ("dropped", "Dropped"),
    ];
    let columns = [
        ("name", "Name", ""),
        ("clients", "Clients", "end"),
        ("subscriptions", "Subscriptions", "end wide"),
        ("received", "Received", "end"),
        ("sent", "Sent", "end"),
        ("dropped", "Dropped", "end"),
        ("turn", "Latency p99", "end wide"),
        ("memory", "Memory", "end wide"),
    ];
    let content = html! {
        div id="overview" class="rows" aria-busy="true" {
            (error())
            div class="toolbar" {
                nav aria-label="Scope" { ol id="scope" {} ul id="narrower" {} }
                (select("Time range", "range", &[("900", "15 minutes"), ("300", "5 minutes"), ("60", "1 minute")]))
            }
            section id="health" aria-label="Health" { (loading()) }
            dl class="tiles" {
                @for (name, label) in tiles {
                    div id={ "tile-" (name) } { dt { (label) } dd class="value" { "–" } dd class="note" {} }
                }
            }
            div class="charts" {
                (chart("clients", "Connected clients"))
                (chart("received", "Messages received"))
                (chart("sent", "Messages sent"))
                (chart("dropped", "Dropped messages, by reason"))
                (chart("turn", "Event loop latency, p99"))
                (chart("memory", "Memory"))
                (chart("refused", "Refused connections, by reason"))
                (chart("wait", "Acknowledgement delay, p99"))
                (chart("inflight", "Messages in flight"))
            }
            div id="store-charts" class="charts" hidden {
                (chart("commit", "Store commit, p99"))
                (chart("backlog", "Store backlog, operations"))
                (chart("size", "Store size"))
                (chart("free", "Free disk space"))
                (chart("queued", "Stored queues, messages"))
                (chart("queued-bytes", "Stored queues, size"))
            }
            (table("parts", "Nodes and shards", &columns))
        }
    };
    Page::new("overview", "Overview", content)
}

fn chart(name: &str, title: &str) -> Html {
    html! {
        figure id={ "chart-" (name) } class="panel" {
            figcaption { (title) span class="at" {} }
            div class="plot" role="img" tabindex="0" aria-label={ (title) ". The arrow keys choose a time." } {}
            ul class="legend" {}
        }
    }
}

pub(super) fn bridges(_: &Context) -> Page {
    let columns = [
        ("name", "Bridge", ""),
        ("state", "State", ""),
        ("queue", "Queue", "end"),
        ("out", "Out", "end wide"),
        ("in", "In", "end wide"),
        ("skipped", "Not forwarded", "wide"),
    ];
    let content = html! {
        (table("bridges", "Bridges to other brokers, and sinks", &columns))
        p class="hint" { "The settings file defines bridges under the key mqtt.bridges, and sinks under the key sinks. A reload (SIGHUP) applies changes, and makes disconnected ones retry at once." }
        (table("outputs", "Queues of all outputs", &[("name", "Output", ""), ("state", "State", ""), ("queue", "Queue", "end"), ("limit", "Limit", "end wide"), ("refused", "Refused", "end wide"), ("dropped", "Dropped", "end wide")]))
    };
    Page::new("bridges", "Bridges", content)
}

pub(super) fn nodes(context: &Context) -> Page {
    let members = [
        ("name", "Node", ""),
        ("state", "State", ""),
        ("raft", "Raft", ""),
        ("address", "Gossip address", "wide"),
        ("clients", "Clients", "end wide"),
        ("version", "Version", "wide"),
        ("uptime", "Uptime", "end wide"),
        ACTIONS,
    ];
    let stores = [
        ("node", "Store", ""),
        ("copies", "Copies", ""),
        ("safety", "If one more node is lost", "wraps"),
    ];
    let scrubs = [
        ("node", "Node", ""),
        ("pass", "Last scrub", ""),
        ("findings", "Damage found", ""),
    ];
    let links = [
        ("from", "From", ""),
        ("to", "To", ""),
        ("state", "Link", ""),
        ("messages", "Outbox", "end"),
        ("bytes", "Outbox size", "end wide"),
    ];
    let content = html! {
        section id="summary" aria-label="Summary" {}
        (table("members", "Members", &members))
        @if context.node.is_some() {
            (table("stores", "Copies of the stores", &stores))
            (table("links", "Links and outboxes", &links))
            @if context.is_admin {
                form id="join" class="panel inline" method="post" {
                    h2 { "Join a running node" }
                    (text_field("Node name", "name", "node4"))
                    (text_field("Gossip address", "addr", "10.0.0.4:7946"))
                    (submit("Join"))
                }
            }
        }
        (table("scrubs", "Stored data", &scrubs))
        @if context.is_admin {
            form id="scrub" class="panel inline" method="post" {
                p class="hint" { "Each node verifies all that it has stored once a day." }
                (submit("Scrub now"))
            }
        }
    };
    Page::new("nodes", "Nodes", content)
}

pub(super) fn system(context: &Context) -> Page {
    let users = [
        ("username", "User", ""),
        ("role", "Role", ""),
        ("state", "State", ""),
        ("set", "Password set", "wide"),
    ];
    let content = html! {
        nav id="nodes" class="actions" aria-label="Node" {}
        section id="summary" aria-label="Summary" {}
        div id="system" class="rows" {
            dl id="facts" class="panel facts" {}
            (table("listeners", "Listeners", &[("id", "Name", ""), ("protocol", "Protocol", ""), ("address", "Address", "")]))
            (table("certificates", "Certificates", &[("file", "File", ""), ("expires", "Expires", "wide"), ("state", "State", "")]))
            (table("services", "Services", &[("name", "Service", ""), ("state", "State", ""), ("detail", "Details", "")]))
            (search("Search settings"))
            (table("settings", "Settings", &[("key", "Key", ""), ("value", "Value", "")]))
        }
        @if context.is_admin {
            (table("users", "Dashboard users", &users))
            p class="hint" { code { "corqtt dashboard passwd" } " adds a user or sets a password." }
            p { a href="/api/v1/backup" { "Download a backup" } " of all sessions, retained messages, bans and users." }
        }
    };
    Page::new("system", "System", content)
}

pub(super) fn topics(_: &Context) -> Page {
    let subscribers = [
        ("id", "Client id", ""),
        ("state", "State", "wide"),
        ("filter", "Filter", "wide"),
        ("qos", "QoS", "end wide"),
        ("queue", "Queued", "end wide"),
        ("outcome", "Would get the message", ""),
    ];
    let busiest = [
        ("topic", "Topic", ""),
        ("rate", "Messages", "end"),
        ("bytes", "Payloads", "end wide"),
        ("publisher", "A recent publisher", "wide"),
        ACTIONS,
    ];
    let content = html! {
        form id="match" class="panel inline" {
            h2 { "Who would get a message on this topic?" }
            (text_field("Topic", "topic", "plant/line-1/command"))
            (submit("Find subscribers"))
        }
        (table("subscribers", "Matching subscribers", &subscribers))
        (table("busiest", "Busiest topics", &busiest))
        p class="hint" { "The rates are averages over the last few seconds, estimated from a sample of the messages." }
    };
    Page::new("topics", "Topics", content)
}

pub(super) fn subscriptions(context: &Context) -> Page {
    let mut columns = vec![
        ("filter", "Filter", ""),
        ("count", "Subscribers", "end"),
        ACTIONS,
    ];
    if context.node.is_some() {
        columns.insert(1, ("node", "Node", ""));
    }
    let content = html! {
        div class="columns" {
            div class="rows" {
                (search("Search filters"))
                (table("filters", "Filters", &columns))
            }
            section id="topics" class="panel" aria-label="Filters by level" {
                header { h2 { "Filters by level" } span class="muted" { "with the retained topics" } }
                (error())
                p class="partial" role="status" {}
                ul class="tree" {}
                (loading())
            }
        }
    };
    Page::new("subscriptions", "Subscriptions", content)
}

pub(super) fn retained(_: &Context) -> Page {
    let columns = [
        ("topic", "Topic", ""),
        ("payload", "Payload", ""),
        ("qos", "QoS", "end wide"),
        ("created", "Published", "wide"),
        ACTIONS,
    ];
    let content = html! {
        (search("Search topics"))
        (table("retained", "Messages", &columns))
        form id="prune" class="panel inline" method="post" {
            h2 { "Delete by topic filter" }
            (text_field("Topic filter", "filter", "plant/line-1/#"))
            (submit("Preview"))
        }
    };
    Page::new("retained", "Retained", content)
}

pub(super) fn publish(context: &Context) -> Page {
    let columns = [
        ("time", "Time", "wide"),
        ("topic", "Topic", ""),
        ("payload", "Payload", ""),
        ("flags", "QoS", "end"),
    ];
    let content = html! {
        div class="columns" {
            @if context.is_admin { (publish_form()) }
            form id="subscribe" class="panel stack" {
                h2 { "Watch live" }
                (text_field("Filter", "filter", "plant/#"))
                div class="actions" {
                    button class="primary" type="submit" { "Subscribe" }
                    button id="stop" type="button" hidden { "Stop" }
                    span id="stream-state" role="status" {}
                }
                (error())
            }
        }
        (table("messages", "Live messages", &columns))
    };
    Page::new("publish", "Publish and subscribe", content)
}

/// For `lib/publish-form.js`.
pub(super) fn publish_form() -> Html {
    html! {
        form id="publish" class="panel stack" method="post" {
            h2 { "Publish a message" }
            (text_field("Topic", "topic", "plant/line-1/command"))
            label { "Payload" textarea name="payload" rows="4" spellcheck="false" {} }
            div class="inline" {
                (select("QoS", "qos", &[("0", "0"), ("1", "1"), ("2", "2")]))
                (select("Encoding", "encoding", &[("", "Text"), ("base64", "Base64")]))
                label class="check" { input type="checkbox" name="retain"; "Retain" }
            }
            (submit("Publish"))
        }
    }
}

pub(super) fn dead_letters(context: &Context) -> Page {
    let sources = [
        ("source", "Source", ""),
        ("count", "Letters", "end"),
        ("bytes", "Size", "end wide"),
        ACTIONS,
    ];
    let letters = [
        ("at", "Set aside", "wide"),
        ("subject", "Topic or client", ""),
        ("reason", "Reason", ""),
        ("payload", "Payload", "wide"),
        ACTIONS,
    ];
    let content = html! {
        @if context.is_admin {
            (table("sources", "Sources", &sources))
            (table("letters", "Letters", &letters))
        } @else {
            p { "Only admins may read dead letters." }
        }
        p class="hint" { "A dead letter is a message or event that a remote broker, a sink's database, Kafka or a webhook's receiver refused, although it accepted others. A job that the members of a shared group refuse or keep failing at becomes one too." }
    };
    Page::new("dead-letters", "Dead letters", content)
}

pub(super) fn webhooks(context: &Context) -> Page {
    let mut columns = vec![
        ("name", "Webhook", ""),
        ("node", "Node", ""),
        ("state", "State", ""),
        ("backlog", "Backlog", "end wide"),
        ("sent", "Sent", "end wide"),
        ("lost", "Lost", "end wide"),
        ("error", "Last error", "wide"),
        ACTIONS,
    ];
    columns.retain(|&(name, ..)| match name {
        "node" => context.node.is_some(),
        "actions" => context.is_admin,
        _ => true,
    });
    let content = html! {
        section id="test" aria-label="Result of the test" aria-live="polite" hidden {}
        (table("webhooks", "Webhooks", &columns))
        p class="hint" { "Webhooks come from events.webhooks in the settings file; SIGHUP applies changes. Lost events were dropped by a full queue, or were rejected by the receiver and became dead letters." }
    };
    Page::new("webhooks", "Webhooks", content)
}

pub(super) fn auth(context: &Context) -> Page {
    let offered = context.tenants.iter().map(|name| (&**name, &**name));
    let tenants = match context.tenant.as_deref() {
        Some(chosen) => vec![(chosen, chosen)],
        None => [("", "No tenant")].into_iter().chain(offered).collect(),
    };
    let content = html! {
        section id="source" aria-label="Source" {}
        @if context.is_admin {
            form id="add-user" class="panel inline" method="post" hidden {
                h2 { "New user" }
                (text_field("Username", "username", ""))
                (password("Password", "password", "new-password"))
                @if !context.tenants.is_empty() { (select("Tenant", "user_tenant", &tenants)) }
                label class="check" { input type="checkbox" name="allow" checked; "Allowed to connect" }
                (submit("Add user"))
            }
        }
        (search("Search users"))
        (table("users", "MQTT users", &[("username", "User", ""), ("tenant", "Tenant", "wide"), ("state", "Login", ""), ACTIONS]))
    };
    Page::new("auth", "Users", content)
}

pub(super) fn acl(context: &Context) -> Page {
    let accesses = [
        ("3", "Read and write"),
        ("1", "Read"),
        ("2", "Write"),
        ("0", "Deny"),
    ];
    let content = html! {
        form id="check" class="panel inline" {
            h2 { "May this user do that?" }
            (text_field("Username", "username", ""))
            label { "Client id (optional)" input name="client_id" autocomplete="off" autocapitalize="none"; }
            (select("Action", "action", &[("publish", "Publish"), ("subscribe", "Subscribe")]))
            (text_field("Topic", "topic", "plant/line-1/status"))
            (submit("Check"))
            div id="verdict" role="status" {}
        }
        form id="choose" class="inline" {
            (text_field("Rules of", "user", "User name or client id"))
            button type="submit" { "Show rules" }
            (error())
        }
        (table("rules", "Rules", &[("topic", "Filter", ""), ("access", "Access", ""), ACTIONS]))
        @if context.is_admin {
            form id="add-rule" class="panel inline" method="post" hidden {
                h2 { "New rule for " span id="rule-user" {} }
                (text_field("Filter", "filter", "plant/%u/#"))
                (select("Access", "access", &accesses))
                (submit("Add rule"))
            }
        }
        (table("common", "Common to all users", &[("topic", "Filter", ""), ("access", "Access", "")]))
        p class="hint" { "The longest matching filter decides, but a matching deny wins unless that filter lies wholly inside it. Without a match, the client is refused." }
    };
    Page::new("acl", "Access rules", content)
}

pub(super) fn profile(context: &Context) -> Page {
    let content = html! {
        form id="password" class="panel stack narrow" method="post" data-must-change[context.must_change] {
            h2 { "Change your password" }
            @if context.must_change { p { "Choose a password of your own before you go on." } }
            input name="username" value=(context.user) autocomplete="username" hidden;
            (password("Current password", "old_password", "current-password"))
            (password("New password", "new_password", "new-password"))
            (password("Confirm password", "confirmation", "new-password"))
            p class="hint" { "Use at least " (PASSWORD_CHARS_MIN) " characters. The change ends your other logins, on all nodes." }
            (submit("Change password"))
        }
    };
    Page::new("profile", "Profile", content)
}
