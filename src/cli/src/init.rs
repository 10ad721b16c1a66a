// SPDX-License-Identifier: Apache-2.0
//! `corqtt init`: writes a folder for each node of a secured broker or cluster.

mod certificates;
mod cluster_file;
mod edits;
mod files;
mod key_type;
mod node_settings;
mod record;

use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Parser;
use corqtt_auth::passwd::{FIRST_USER, first_file};
use corqtt_settings::side_file::read_text;
use corqtt_settings::subcommand::{report, wrong_usage};

use self::certificates::{CA_CERT, CertificateFlags, Source};
use self::edits::Edits;
use self::files::{Access, NewFiles};
use self::key_type::KeyType;
use self::node_settings::{CLUSTER_FILE, NODE_FILE};
use self::record::{ADMIN, Node, Record, host};
use super::outcome;

const SECRET: &str = "cluster-secret";
const ADMIN_PASSWORD: &str = "admin.password";
const MQTT_PASSWORD: &str = "mqtt.password";
const NODES_MAX: usize = corqtt_cluster::ProtocolLevel::SUPPORTED.members_max();

/// Writes the settings, certificates and first users of a secured broker or cluster.
///
/// Each node gets a folder DIR/NAME, which works wherever it is copied. Keep DIR: the same command adds a node to it later.
/// A cluster's settings are in DIR/cluster.yml, and every run brings the nodes' copies of it up to date. No other file is
/// overwritten, except the certificates and their keys with --renew.
#[derive(Parser)]
#[command(
    name = "init",
    bin_name = "corqtt init",
    after_help = "Example: corqtt init site c01=10.0.0.1 c02=10.0.0.2 c03=10.0.0.3"
)]
pub(super) struct Init {
    /// The folder to write to
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Each node's name, and the IP address or DNS name at which clients and the other nodes reach it
    #[arg(value_name = "NAME=ADDRESS", value_parser = Node::parse)]
    nodes: Vec<Node>,
    /// A further name or address for every certificate, such as the load balancer's; may be repeated
    #[arg(long = "name", value_name = "HOST", value_parser = host)]
    names: Vec<String>,
    /// Replace the certificates and private keys of all nodes in DIR
    #[arg(long)]
    renew: bool,
    #[command(flatten)]
    certificates: CertificateFlags,
}

/// Runs the command. `words` are the arguments after `init`.
pub fn main(words: impl Iterator<Item = OsString>) -> ExitCode {
    match outcome::parse::<Init>(words) {
        Ok(init) => match init.missing_argument() {
            Some(why) => wrong_usage("init", why),
            None => report(init.run()),
        },
        Err(code) => code,
    }
}

impl Init {
    fn missing_argument(&self) -> Option<&'static str> {
        if Record::is_in(&self.directory) {
            None
        } else if Node::parse(&self.directory.to_string_lossy()).is_ok() {
            Some(
                "DIR is missing: name a folder before the nodes, as in corqtt init site c01=10.0.0.1",
            )
        } else {
            (self.nodes.is_empty() && !self.renew).then_some(
                "NAME=ADDRESS is missing: name each node, as in corqtt init site c01=10.0.0.1",
            )
        }
    }

    /// Returns what to print. After an error, the new files are removed again.
    fn run(&self) -> anyhow::Result<String> {
        let (directory, shown) = (&self.directory, self.directory.display());
        let earlier = Record::read(directory)?;
        ensure!(
            earlier.is_some() || !self.renew,
            "{shown} has no certificates to renew; name the folder that corqtt init has written"
        );
        let is_first = earlier.is_none();
        let mut files = NewFiles::begin(directory)?;
        let mut record = match earlier {
            Some(record) => record,
            None => found(&mut files, self.nodes.len() > 1)?,
        };
        let known = record.nodes.len();
        self.extend(&mut record)
            .with_context(|| format!("cannot add to {shown}"))?;
        let (old, new) = record.nodes.split_at(known);
        cluster_file::check(directory, old)?;
        if new.is_empty() && !self.renew {
            return Ok(cluster_file::link(directory, old)?.unwrap_or_else(|| {
                format!("{shown} has these nodes already, and stays as it is; --renew renews their certificates")
            }));
        }
        let key_type = record.key_type.unwrap_or(KeyType::Ecdsa);
        let source = Source::choose(&self.certificates, key_type, is_first, &mut files)?;
        let mut edits = Edits::read(directory, &record, if new.is_empty() { &[] } else { old })?;
        for node in new {
            write_node(&mut files, &record, node, &mut edits)?;
            source.write(&mut files, node, &record.names)?;
            edits.copy_files(&mut files, node, Path::new(""))?;
        }
        let renewed = if self.renew { old } else { &[] };
        let renewals = renewed
            .iter()
            .map(|node| source.renewal(directory, node, &record.names));
        for renewal in renewals.collect::<anyhow::Result<Vec<_>>>()? {
            renewal.write()?;
        }
        record.write(directory)?;
        files.keep()?;
        let updated = cluster_file::link(directory, old)?;
        cluster_file::link(directory, new)?;
        let steps = Some(next_steps(directory, &record, &source, renewed, new));
        Ok(Vec::from_iter([steps, updated, edits.warning()].into_iter().flatten()).join("\n\n"))
    }

    /// Adds the nodes and names of the command line that the record lacks.
    fn extend(&self, record: &mut Record) -> anyhow::Result<()> {
        let known = record.nodes.len();
        for node in &self.nodes {
            match record
                .nodes
                .iter()
                .position(|known| known.name == node.name)
            {
                None => record.nodes.push(node.clone()),
                Some(at) => {
                    let (name, address) = (&node.name, &record.nodes[at].address);
                    ensure!(at < known, "{name} is named twice");
                    ensure!(
                        *address == node.address || self.renew,
                        "{name} has the address {address}; --renew issues its certificate for another one"
                    );
                    record.nodes[at].address.clone_from(&node.address);
                }
            }
        }
        ensure!(
            known != 1 || record.nodes.len() == 1,
            "it holds a single broker; write a cluster into a new folder, and move the data with corqtt backup and corqtt restore"
        );
        ensure!(
            record.nodes.len() <= NODES_MAX,
            "a cluster has at most {NODES_MAX} nodes"
        );
        if let Some(key_type) = self.certificates.key_type {
            ensure!(
                known == 0 || self.renew || key_type == record.key_type.unwrap_or(KeyType::Ecdsa),
                "the present keys are of another type; add --renew"
            );
            record.key_type = Some(key_type);
        }
        for name in &self.names {
            if !record.names.contains(name) {
                ensure!(
                    known == 0 || self.renew,
                    "the present certificates lack {name}; add --renew"
                );
                record.names.push(name.clone());
            }
        }
        Ok(())
    }
}

/// Writes the secrets and settings that all nodes share.
fn found(files: &mut NewFiles, is_cluster: bool) -> anyhow::Result<Record> {
    let generate = corqtt_auth::passwd::generate;
    let ((admin_password, _), (mqtt_password, stored)) = (generate()?, generate()?);
    let mut write_secret =
        |name, secret: &str| files.create(name, format!("{secret}\n"), Access::Private);
    write_secret(ADMIN_PASSWORD, &admin_password)?;
    write_secret(MQTT_PASSWORD, &mqtt_password)?;
    if is_cluster {
        files.create(CLUSTER_FILE, node_settings::of_cluster(), Access::Public)?;
        let secret = format!("{}{}\n", generate()?.0, generate()?.0);
        files.create(SECRET, secret, Access::Private)?;
    }
    Ok(Record::new(
        first_file(&stored)?,
        corqtt_admin::http::first_admin_file(ADMIN, &admin_password)?,
    ))
}

fn write_node(
    files: &mut NewFiles,
    record: &Record,
    node: &Node,
    edits: &mut Edits,
) -> anyhow::Result<()> {
    let path = |name: &str| Path::new(&node.name).join(name);
    files.create_folder(&node.name)?;
    files.create_folder(path("users"))?;
    let settings = edits.settings(record, node);
    files.create(path(NODE_FILE), settings, Access::Public)?;
    let edited = edits.mqtt_users();
    let mqtt_users = edited.as_ref().unwrap_or(&record.mqtt_users);
    let mut create_private = |name, text| files.create(path(name), text, Access::Private);
    create_private(node_settings::MQTT_USERS, mqtt_users)?;
    create_private(node_settings::DASHBOARD_USERS, &record.dashboard_users)?;
    if record.is_cluster() {
        let file = files.directory().join(SECRET);
        let secret = read_text(&file).with_context(|| {
            format!("cannot read {}; copy it there from a node", file.display())
        })?;
        files.create(path(SECRET), &secret, Access::Private)?;
    }
    Ok(())
}

fn next_steps(
    directory: &Path,
    record: &Record,
    source: &Source,
    renewed: &[Node],
    new: &[Node],
) -> String {
    let path = |name: &str| quoted(&directory.join(name));
    let copy = |node: &Node, files: &str| {
        let (from, to) = (path(&node.name), &node.address);
        format!(
            "  tar -cC {from} {files} | ssh {to} 'sudo tar -xC /etc/corqtt && sudo chown -R corqtt: /etc/corqtt"
        )
    };
    let names = |nodes: &[Node]| Vec::from_iter(nodes.iter().map(|node| &*node.name)).join(", ");
    let mut text = String::new();
    if !renewed.is_empty() {
        let (names, keys) = (names(renewed), source.keys());
        text += &format!("Renewed the certificates of {names}, with {keys}. ");
        text += "Copy both files to each node, which needs no restart:\n";
        for node in renewed {
            text += &format!("{}'\n", copy(node, "server.pem server.key"));
        }
        text += "\nThe old certificates stay valid until they expire, so whoever has an old key can still pose as the broker.\n\
                 If a server was stolen, replace the CA and the other secrets too: see \"After a server was stolen\" in docs/operations.md.\n\n";
    }
    let Some(first) = new.first() else {
        return text.trim_end().to_owned();
    };
    let (new_names, folder) = (names(new), quoted(directory));
    text += &format!("Wrote the folders of {new_names} in {folder}. ");
    text += "Keep it safe: it has the secrets.\n\n";
    let mut whole = ".".to_owned();
    if directory.join(CLUSTER_FILE).exists() {
        text += &format!("The settings of all nodes are in {}.\n", path(CLUSTER_FILE));
        whole += &format!(" -C .. {CLUSTER_FILE}");
    }
    text += "Start each node with its folder. With the Debian package:\n";
    for node in new {
        text += &copy(node, &whole);
        text += " && sudo systemctl restart --no-block corqtt'\n";
    }
    let conf = path(&format!("{}/corqtt.yml", first.name));
    text += &format!("Without it: corqtt --conf={conf}\n\n");
    let ports = record.ports(first);
    let (mqtt, http, gossip) = (ports.mqtt, ports.http, ports.gossip);
    text += &format!("Open TCP {mqtt} to MQTT clients, and TCP {http} to operators.");
    if record.is_cluster() {
        let links = gossip + 10_000;
        text += &format!(" Between the nodes, open TCP and UDP {gossip}, and UDP {links}.");
    }
    if new.len() < record.nodes.len() {
        text += "\n\nThen:\n  corqtt ctl nodes --wait ";
        return text + &new_names.replace(',', "") + "\n  corqtt ctl rebalance --wait";
    } else if new.len() == 2 {
        text += "\nTwo nodes stop when either fails; it takes three to survive the loss of one.";
    }
    let ca = path(CA_CERT);
    let (ctl_trust, pub_trust) = match directory.join(CA_CERT).exists() {
        true => (format!(" --ca-cert {ca}"), format!(" --cafile {ca}")),
        false => (String::new(), " --tls-use-os-certs".to_owned()),
    };
    let _ = write!(
        text,
        "\n\nThen log in, and publish a first message:\n  \
         corqtt ctl login --url https://{}{ctl_trust} --wait < {}\n  \
         corqtt ctl status\n  \
         mosquitto_pub -h {} -p {mqtt}{pub_trust} -u {FIRST_USER} -P \"$(cat {})\" -t hello -m world",
        first.with_port(http),
        path(ADMIN_PASSWORD),
        first.address,
        path(MQTT_PASSWORD),
    );
    text
}

/// As one word of a shell.
fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    match text
        .chars()
        .all(|char| char.is_ascii_alphanumeric() || "/._-".contains(char))
    {
        true => text,
        false => format!("'{}'", text.replace('\'', "'\\''")),
    }
}
