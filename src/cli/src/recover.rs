// SPDX-License-Identifier: Apache-2.0
//! `corqtt cluster recover`: turns a stopped node into a new cluster after the Raft majority is permanently lost.

use std::io::{self, Write};

use anyhow::Context;
use corqtt_cluster::{CopyState, MemberRowCounts, Recovery, StoreCopy, Timeouts};
use corqtt_port::tenants::is_record;
use corqtt_settings::Settings;
use corqtt_store::import::{Recovered, Survivor};

use super::backup::wall_time;
use super::outcome::{self, counted};
use super::progress::Progress;

/// What `corqtt cluster --help` prints.
pub const HELP: &str = "\
corqtt cluster, for a node that is stopped

usage: corqtt cluster recover [--confirm] [--flag=value]...
       corqtt cluster announce-crash [--flag=value]...

  recover
        when half of the voters or more never come back: say what is given up if this node goes on as a new cluster
        of one, change nothing, and exit with 1
  recover --confirm
        do it; on one node only, and with all other nodes stopped
  announce-crash
        tell the other nodes that this one has ended, so that they serve its clients sooner; the systemd unit runs it

Run it as the broker's user, in its directory and with its flags. corqtt --help describes them.
";

/// Runs the command, and writes its report to `out`.
///
/// # Errors
/// When the recovery did not finish, which includes a run without `--confirm`.
pub fn run(is_confirmed: bool, settings: &Settings, out: &mut impl Write) -> anyhow::Result<()> {
    let of_cluster = settings.cluster.as_ref();
    let of_cluster =
        of_cluster.context("these are not the settings of a cluster; give the node's own flags")?;
    let context = || format!("the raft directory {}", settings.raft_dir.display());
    let recovery = Recovery::read(&settings.raft_dir).with_context(context)?;
    corqtt_platform::memory::set_up_allocator();
    outcome::print_warnings();
    let survivor = Survivor::open(settings, &recovery)?;
    let copies = Vec::from_iter(survivor.copies());
    describe(&recovery, &copies, out)?;
    anyhow::ensure!(
        is_confirmed,
        "nothing was changed; if the majority is lost for good, stop all nodes and run this again with --confirm"
    );
    let mut progress = Progress::new("copying", 0);
    let recovered = survivor.merge(&mut |bytes| progress.add(bytes)).context(
        "nothing was changed; the disk needs room for twice the store and its copies, and moving a copy out of replicas/ gives that one up",
    )?;
    drop(progress);
    let (name, aside) = (&settings.node_name, recovery.aside());
    let timeouts = Timeouts {
        dead_node: of_cluster.dead_node_timeout,
        lease: of_cluster.lease,
    };
    let merged = Vec::from_iter(copies.iter().map(|copy| &*copy.name));
    let founded = recovery.carry_out(name, timeouts, &merged);
    // after a failure too: the store follows whichever cluster the raft directory belongs to
    let finished = survivor.finish();
    let cluster = founded.with_context(context)?;
    finished?;
    // the recovery has succeeded, so a failure to print is not an error
    let _ = recovered.map(|recovered| report(&recovered, out));
    let _ = writeln!(
        out,
        "{name} is now the only member of cluster {cluster:016x}; the old raft files are in {}\n\
         start it with the same flags; on each other node remove the raft directory, then start it without --raft-bootstrap",
        aside.display()
    );
    Ok(())
}

/// Says what a recovery gives up and keeps, according to the cluster's tables.
fn describe(recovery: &Recovery, copies: &[&StoreCopy], out: &mut impl Write) -> io::Result<()> {
    let cluster = recovery.cluster();
    writeln!(
        out,
        "given up with cluster {cluster:016x}, as far as this node knows:"
    )?;
    let (mut own, mut copied, mut lost) = ((0, 0), Vec::new(), Vec::new());
    for member in recovery.members() {
        match copies.iter().any(|copy| copy.owner == member.node) {
            true => copied.push(member),
            false if member.node == recovery.node() => own = (member.sessions, member.wills),
            false => lost.push(member),
        }
    }
    for member in &lost {
        writeln!(
            out,
            "  member {}: {} sessions, {} routes, {} wills",
            member.name, member.sessions, member.routes, member.wills
        )?;
    }
    if !lost.is_empty() {
        writeln!(out, "  messages on their way to or from those members")?;
    }
    let (own_sessions, own_wills) = own;
    writeln!(out, "  {own_wills} wills of this node's own clients")?;
    for MemberRowCounts { name, wills, .. } in &copied {
        writeln!(out, "  {wills} wills of the clients of {name}")?;
    }
    if let wills @ 1.. = recovery.retained_wills() {
        writeln!(
            out,
            "not given up: {wills} retained wills, which are published after the start"
        )?;
    }
    let bans = recovery.bans().filter(|entry| !is_record(entry)).count();
    writeln!(
        out,
        "kept: this node's store ({own_sessions} sessions, retained messages), {bans} bans"
    )?;
    for MemberRowCounts { name, sessions, .. } in &copied {
        writeln!(
            out,
            "kept: its copy of the store of {name} ({sessions} sessions)"
        )?;
    }
    let lagging = copies
        .iter()
        .filter(|copy| copy.state != CopyState::Complete);
    let lagging = Vec::from_iter(lagging.map(|copy| &*copy.name));
    if !lagging.is_empty() {
        writeln!(
            out,
            "may be missing: the last commits of {}, if they did not reach this node; a message from then may be lost or come twice",
            lagging.join(" and ")
        )?;
    }
    Ok(())
}

/// Says what the new store has, and what its sources have lacked.
fn report(recovered: &Recovered, out: &mut impl Write) -> io::Result<()> {
    let imported = &recovered.imported;
    writeln!(
        out,
        "recovered {}, {}, {}; the old store and copies are in {}",
        counted(imported.sessions, "session"),
        counted(imported.messages, "queued message"),
        counted(imported.retained, "retained message"),
        recovered.former.display()
    )?;
    for source in &recovered.sources {
        let name = &source.name;
        if let Some(time) = source.ends_at_ms.map(wall_time) {
            writeln!(out, "  the copy of the store of {name} ends at {time}")?;
        }
        if !source.faults.is_empty() {
            writeln!(
                out,
                "  the store of {name} was repaired: {}",
                source.faults.join("; ")
            )?;
        }
    }
    if imported.damaged > 0 {
        writeln!(
            out,
            "  left out as damaged: {}",
            counted(imported.damaged, "queued message")
        )?;
    }
    Ok(())
}
