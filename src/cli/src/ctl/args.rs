// SPDX-License-Identifier: Apache-2.0
//! The command line of `corqtt ctl`. Its comments are the help.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use reqwest::Url;

use crate::api_client::{parse_duration, parse_url};

const EXIT_CODES: &str = "\
Exit codes:
  0  done, and all is well
  1  the broker has refused, or reports a problem
  2  wrong command line
  3  no broker answers, or its certificate is not trusted
  4  a login, or another role, is needed
  5  no such client, node or other thing
  6  a loss was not confirmed
  7  --wait has timed out, or a node has not answered";

/// Operates a running broker or cluster through its HTTP API.
#[derive(Parser)]
#[command(name = "ctl", bin_name = "corqtt ctl", after_help = EXIT_CODES)]
pub(super) struct Ctl {
    #[command(flatten)]
    pub(super) flags: Flags,
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Args)]
#[command(next_help_heading = "Options of all commands")]
pub(super) struct Flags {
    /// The name of a saved login; with login, the name to save it under [default: the last login]
    #[arg(long, global = true, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(super) context: Option<String>,
    /// The HTTP interface of the broker or of one node [default: any node of the login, or http://127.0.0.1:8080]
    #[arg(long, global = true, value_parser = parse_url)]
    pub(super) url: Option<Url>,
    /// The CA of its HTTPS certificate [default: that of the login, or the system's]
    #[arg(long, global = true, value_name = "FILE")]
    pub(super) ca_cert: Option<PathBuf>,
    /// A token to use instead of the saved login, as `corqtt dashboard token` prints it
    #[arg(long, global = true, value_name = "FILE")]
    pub(super) token_file: Option<PathBuf>,
    /// The tenant whose clients, topics, bans or users are meant [default: those without a tenant]
    #[arg(long, global = true, value_name = "NAME")]
    pub(super) tenant: Option<String>,
    /// Print one line of JSON, with the fields of the HTTP API, instead of tables
    #[arg(long, global = true)]
    pub(super) json: bool,
    /// Wait until the job is done, and show its progress
    #[arg(long, global = true)]
    pub(super) wait: bool,
    /// The longest time for --wait
    #[arg(long, global = true, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    pub(super) timeout: Duration,
    /// Accept a loss without being asked; otherwise a script changes nothing
    #[arg(long, short, global = true)]
    pub(super) yes: bool,
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Log in, and save the login; the password is asked for, or is the first line of standard input
    Login {
        #[arg(default_value = "admin")]
        user: String,
    },
    /// End the saved login
    Logout,
    /// List the saved logins, or choose the current one
    Contexts {
        #[command(subcommand)]
        command: Option<ContextCommand>,
    },
    /// Have every node apply its changed files, and report on each
    Reload {
        /// Fail unless all nodes then have the same cluster secrets
        #[arg(long)]
        same_secrets: bool,
    },
    /// Show the load and the problems of each node; with --wait, until there are none
    Status,
    /// List the nodes; with --wait, until all are up and the next one may stop
    Nodes {
        /// With --wait, also wait for these nodes to join
        #[arg(value_name = "NODE", requires = "wait")]
        expected: Vec<String>,
    },
    /// List the clients, also offline ones
    Clients(ClientSelection),
    /// Say why a client is not connected or misses messages; it also takes a user name
    Why { client: String },
    /// Follow the packets of some clients or topics, until Ctrl-C
    Trace(TraceOrder),
    /// List the busiest topics and clients
    Top {
        /// Rows in each table
        #[arg(long, short = 'n', default_value_t = 10)]
        limit: usize,
    },
    /// List the messages that wait for a client
    Queue {
        client: String,
        /// Drop them
        #[arg(long)]
        purge: bool,
        #[command(flatten)]
        limit: Limit,
    },
    /// List the shared groups, or show the members or the backlog of one
    Groups(GroupOrder),
    /// Disconnect a client
    Kick {
        client: String,
        /// Also end its session, with its subscriptions and queue
        #[arg(long)]
        end_session: bool,
    },
    /// End many offline sessions at once
    Sessions {
        #[command(subcommand)]
        command: SessionCommand,
    },
    /// Ban a client id, user or address; without one, list the bans
    Ban(BanOrder),
    /// List or delete retained messages
    Retained {
        /// A part of the topic, or a topic filter with + or #
        search: Option<String>,
        /// Delete the retained message of this topic
        #[arg(long, value_name = "TOPIC", conflicts_with = "search")]
        delete: Option<String>,
        /// Delete all retained messages that match this topic filter, after showing their number and some examples
        #[arg(long, value_name = "FILTER", conflicts_with_all = ["search", "delete", "limit"])]
        prune: Option<String>,
        #[command(flatten)]
        limit: Limit,
    },
    /// List or cancel the messages that wait below $delayed/
    Delayed(DelayedOrder),
    /// List or change the users of MQTT clients
    Users {
        #[command(subcommand)]
        command: Option<UserCommand>,
    },
    /// List or change the roles of the users file
    Roles {
        #[command(subcommand)]
        command: Option<RoleCommand>,
    },
    /// List or change the tenants
    Tenants {
        #[command(subcommand)]
        command: Option<TenantCommand>,
    },
    /// Take the clients off a node
    Drain {
        node: String,
        /// Let the node take clients again
        #[arg(long)]
        undo: bool,
    },
    /// Remove a node from its cluster; a running one hands its sessions over and stops
    Remove {
        node: String,
        /// Remove a dead node although its store is not adopted, and lose its sessions
        #[arg(long)]
        give_up_store: bool,
        /// Remove a running node although the cluster needs its vote, or its copy of another store
        #[arg(long)]
        force: bool,
    },
    /// List what waits on each node for webhooks and Kafka, and its dead letters
    Backlogs {
        /// Always fails with exit code 5, since no backlog is reported as lost
        #[arg(long, value_name = "NODE")]
        dismiss: Option<String>,
    },
    /// Adopt a dead node's sessions from the last copy of its store
    Adopt { node: String },
    /// Even out the connected clients of the nodes
    Rebalance(RebalanceOrder),
    /// Have each node verify all its data
    Scrub {
        /// Only show the last pass, and the damage that was found
        #[arg(long)]
        status: bool,
    },
    /// List the queues of sinks, bridges, declared groups, webhooks, Kafka and dead letters
    Outputs {
        /// Such as sink/archive or kafka
        name: Option<String>,
        /// Drop the queue of this output, which the settings no longer have
        #[arg(long, requires = "name")]
        purge: bool,
    },
    /// List the bridges to other brokers
    Bridges,
    /// List the sinks, or try one
    Sinks {
        #[command(subcommand)]
        order: Option<SinkOrder>,
    },
    /// List the webhooks
    Webhooks {
        /// Send a test event to this webhook
        #[arg(long, value_name = "NAME")]
        test: Option<String>,
    },
    /// List, resend or delete what bridges, sinks, webhooks, Kafka and groups could not deliver
    DeadLetters(LetterOrder),
    /// Print the script that completes commands in a shell
    Completion { shell: Shell },
}

#[derive(Subcommand)]
pub(super) enum ContextCommand {
    /// List the saved logins
    List,
    /// Use this login from now on
    Use { name: String },
    /// Forget a login; logout also ends it at the broker
    Delete { name: String },
}

#[derive(Subcommand)]
pub(super) enum SessionCommand {
    /// End the offline sessions of some age or with matching client ids, after showing their number and some examples
    Prune(SessionSelection),
}

#[derive(Args)]
#[group(required = true, multiple = true)]
pub(super) struct SessionSelection {
    /// Only sessions that have been offline for at least so long, such as 7d
    #[arg(long, value_name = "DURATION", value_parser = parse_age)]
    pub(super) offline_for: Option<Duration>,
    /// Only client ids that match as a whole: * stands for any text, and ? for one character
    #[arg(long = "match", value_name = "GLOB")]
    pub(super) pattern: Option<String>,
}

/// Needs a unit, since a number of days that is taken as seconds would select nearly all sessions.
fn parse_age(text: &str) -> Result<Duration, &'static str> {
    humantime::parse_duration(text)
        .map_err(|_| "it takes a duration with a unit, such as 7d or 12h")
}

#[derive(Subcommand)]
pub(super) enum SinkOrder {
    /// Show the row that a message would give, without writing it
    Try {
        name: String,
        topic: String,
        #[arg(allow_hyphen_values = true)]
        payload: String,
    },
}

#[derive(Args, Clone, Copy)]
pub(super) struct Limit {
    /// The most rows
    #[arg(long, short = 'n', default_value_t = 100)]
    pub(super) limit: usize,
}

#[derive(Args)]
pub(super) struct ClientSelection {
    /// A part of the client id or user name
    pub(super) search: Option<String>,
    #[arg(long, value_parser = ["online", "offline"])]
    pub(super) state: Option<String>,
    /// Only clients that have been offline for at least so long, such as 7d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(super) offline_for: Option<Duration>,
    #[arg(long)]
    pub(super) node: Option<String>,
    /// An IP address, or a range such as 10.1.0.0/16
    #[arg(long)]
    pub(super) address: Option<String>,
    /// Highest first; offline is the time without a connection
    #[arg(long, value_parser = ["received_rate", "sent_rate", "bytes", "queue", "inflight", "dropped", "refused", "reconnects", "offline"])]
    pub(super) sort: Option<String>,
    #[command(flatten)]
    pub(super) limit: Limit,
}

#[derive(Args)]
pub(super) struct GroupOrder {
    /// The NAME of $share/NAME/FILTER, or all of that
    pub(super) group: Option<String>,
    /// The group's topic filter, if several groups have that name
    #[arg(long, requires = "group")]
    pub(super) filter: Option<String>,
    /// List the messages that wait for the group
    #[arg(long, requires = "group")]
    pub(super) backlog: bool,
    /// Drop them
    #[arg(long, requires = "group", conflicts_with = "backlog")]
    pub(super) purge: bool,
    #[command(flatten)]
    pub(super) limit: Limit,
}

#[derive(Args)]
#[command(group = clap::ArgGroup::new("selection").multiple(true))]
pub(super) struct DelayedOrder {
    /// A topic filter for the real topic
    #[arg(group = "selection")]
    pub(super) filter: Option<String>,
    /// Only the messages of this client id
    #[arg(long, group = "selection")]
    pub(super) client: Option<String>,
    /// Only the messages of this user
    #[arg(long, group = "selection")]
    pub(super) user: Option<String>,
    /// Only this message
    #[arg(long, group = "selection")]
    pub(super) id: Option<String>,
    /// Cancel them, after showing the first
    #[arg(long, requires = "selection", conflicts_with = "limit")]
    pub(super) cancel: bool,
    /// The most rows
    #[arg(long, short = 'n', default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub(super) limit: u64,
}

#[derive(Args)]
pub(super) struct TraceOrder {
    /// A client id
    #[arg(required_unless_present_any = ["user", "address", "topic", "tenant"])]
    pub(super) client: Option<String>,
    #[arg(long)]
    pub(super) user: Option<String>,
    /// An IP address, or a range such as 10.1.0.0/16
    #[arg(long)]
    pub(super) address: Option<String>,
    #[arg(long, value_name = "FILTER")]
    pub(super) topic: Option<String>,
    /// End after this time
    #[arg(long = "for", value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    pub(super) duration: Duration,
}

#[derive(Args)]
pub(super) struct BanOrder {
    /// A client id
    #[arg(group = "target")]
    pub(super) client: Option<String>,
    #[arg(long, group = "target")]
    pub(super) user: Option<String>,
    /// An IP address, or a range such as 10.1.0.0/16
    #[arg(long, group = "target")]
    pub(super) address: Option<String>,
    #[arg(long, requires = "target")]
    pub(super) reason: Option<String>,
    /// End the ban after this time
    #[arg(long = "for", value_name = "DURATION", requires = "target", value_parser = parse_duration)]
    pub(super) duration: Option<Duration>,
    /// Lift the ban
    #[arg(long, requires = "target", conflicts_with_all = ["reason", "duration"])]
    pub(super) lift: bool,
    #[command(flatten)]
    pub(super) limit: Limit,
}

#[derive(Subcommand)]
pub(super) enum UserCommand {
    /// List the users
    List,
    /// Add a user; the password is asked for, or is the first line of standard input
    Add {
        user: String,
        /// Make a random password, and print it
        #[arg(long)]
        generate: bool,
        /// A role of the users file; may be repeated
        #[arg(long, value_name = "NAME")]
        role: Vec<String>,
        #[command(flatten)]
        rules: Rules,
    },
    /// Add the new users of a CSV file in one change, or none if a row is wrong
    Import(ImportOrder),
    /// List the roles, or replace those of a user
    Roles {
        #[arg(requires = "change")]
        user: Option<String>,
        #[arg(group = "change", value_name = "ROLE")]
        roles: Vec<String>,
        /// Take all roles from the user
        #[arg(long, group = "change", requires = "user")]
        clear: bool,
    },
    /// Change a user's password
    Passwd {
        user: String,
        /// Make a random password, and print it
        #[arg(long)]
        generate: bool,
        /// Let the old password work for so long too, such as 7d
        #[arg(long, value_name = "DURATION", value_parser = corqtt_auth::parse_changeover)]
        keep_old: Option<u32>,
        /// Replace the newer of two passwords, as when it is lost
        #[arg(long, requires = "keep_old", conflicts_with = "keep_password")]
        replace_new: bool,
        /// Only move the end of the old password; --keep-old=0s ends it now
        #[arg(long, requires = "keep_old", conflicts_with = "generate")]
        keep_password: bool,
    },
    /// List or change a user's rules
    Acl {
        user: String,
        #[command(flatten)]
        rules: Rules,
        /// Remove the rule of this filter
        #[arg(long, value_name = "FILTER")]
        delete: Vec<String>,
    },
    /// Delete a user, and disconnect its clients
    Delete { user: String },
}

#[derive(Subcommand)]
pub(super) enum RoleCommand {
    /// List the roles
    List,
    /// Add a role, or replace all that it has
    Set {
        role: String,
        #[command(flatten)]
        rules: Rules,
        /// Give its clients their user names as client ids
        #[arg(long)]
        username_as_client_id: bool,
        /// Publishes per second for each client; 0 is no limit [default: mqtt.limits.publish-rate]
        #[arg(long, value_name = "NUMBER")]
        publish_rate: Option<u32>,
    },
    /// Delete a role that no user has
    Delete { role: String },
    /// Give all nodes the roles and common rules of the node at --url, if their files have differed so far
    Share,
}

#[derive(Args)]
pub(super) struct ImportOrder {
    /// Its first line names the columns: username, and any of password, random_password, password_hash, roles, tenant and allow
    pub(super) file: PathBuf,
    /// Make a random password for each new user without one, and write those into this new CSV file
    #[arg(long, value_name = "NEW_FILE")]
    pub(super) generate: Option<PathBuf>,
    /// Give every user this role too; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(super) role: Vec<String>,
}

#[derive(Subcommand)]
pub(super) enum TenantCommand {
    /// List the tenants, with what they use
    List {
        /// A part of the name
        search: Option<String>,
        /// Those first that use most of this
        #[arg(long, value_name = "QUOTA")]
        sort: Option<String>,
        #[command(flatten)]
        limit: Limit,
    },
    /// Show a tenant's quotas, and what it uses
    Show { name: String },
    /// Create a tenant
    Add(TenantOrder),
    /// Change a tenant's quotas
    Set(TenantOrder),
    /// Disconnect and refuse a tenant's clients, and keep its data
    Suspend { name: String },
    /// Let a suspended tenant's clients connect again
    Resume { name: String },
    /// Delete a tenant with all its data
    Delete { name: String },
}

#[derive(Args)]
pub(super) struct TenantOrder {
    pub(super) name: String,
    /// A limit, such as connections=1000 or queued_bytes=1GiB; 0 removes it; may be repeated. The others are sessions,
    /// subscriptions, retained_bytes, messages_per_second and bytes_per_second
    #[arg(long, value_name = "QUOTA=LIMIT", value_parser = parse_quota)]
    pub(super) quota: Vec<(String, u64)>,
}

#[derive(Args)]
pub(super) struct Rules {
    /// Add or replace a rule; ACCESS is deny, read, write or readwrite, or 0 to 3; may be repeated
    #[arg(long, value_name = "FILTER=ACCESS", value_parser = corqtt_auth::passwd::parse_rule)]
    pub(super) acl: Vec<(String, i64)>,
}

#[derive(Args)]
pub(super) struct RebalanceOrder {
    /// Clients per second
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub(super) rate: u64,
    /// Also move clients with clean sessions, which miss the messages that are published meanwhile
    #[arg(long)]
    pub(super) clean_sessions: bool,
    /// Only show the running or last rebalancing
    #[arg(long, conflicts_with_all = ["rate", "clean_sessions", "stop"])]
    pub(super) status: bool,
    /// Stop the running rebalancing
    #[arg(long, conflicts_with_all = ["rate", "clean_sessions"])]
    pub(super) stop: bool,
}

#[derive(Args)]
pub(super) struct LetterOrder {
    /// bridge/NAME, sink/NAME, webhook/NAME, kafka/TOPIC or group/NAME; without it, the sources are listed
    pub(super) source: Option<String>,
    /// Only the letters on this node
    #[arg(long)]
    pub(super) node: Option<String>,
    /// Only this letter; in a cluster, each node numbers its own
    #[arg(long, requires = "source")]
    pub(super) id: Option<u64>,
    /// Send the letters again, and delete those that are accepted
    #[arg(long, requires = "source", conflicts_with = "limit")]
    pub(super) resend: bool,
    /// Delete the letters
    #[arg(long, requires = "source", conflicts_with_all = ["resend", "limit"])]
    pub(super) delete: bool,
    #[command(flatten)]
    pub(super) limit: Limit,
}

fn parse_quota(text: &str) -> Result<(String, u64), String> {
    let read = text.split_once('=').and_then(|(name, limit)| {
        Some((name.replace('-', "_"), corqtt_settings::read_size(limit)?))
    });
    read.ok_or_else(|| {
        "expected a quota and a limit, as in connections=1000 or queued_bytes=1GiB".to_owned()
    })
}
