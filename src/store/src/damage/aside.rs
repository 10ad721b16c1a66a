// SPDX-License-Identifier: Apache-2.0
//! Sets a node's damaged engine aside, and builds the engine that takes its place. After a crash the next start goes on.
//!
//! ```text
//!   DAMAGED          the flag of the engine beside it
//!   DAMAGED-STORE/   that engine and its flag, until it is salvaged, or a copy has replaced it
//!   damaged-TIME/    the same directory once it is salvaged; it stays for the operator
//! ```
//!
//! While the store waits for a copy, an engine with nothing but the retained messages stands in, and never serves.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use corqtt_port::files::files;
use corqtt_port::integrity::DamageFlag;
use corqtt_port::kernel::wall_ms;
use corqtt_port::simulation::reached;
use corqtt_settings::StorageWay;

use super::record::Record;
use super::repair::{Losses, Pages, repair};
use crate::engine::{Engine, Result, Salvaged, Table};
use crate::row_scope::{is_log_position, is_retained};
use crate::{check, create_with, name, salvage, sync_names};

pub(crate) const ASIDE: &str = "DAMAGED-STORE";
/// A file in [`ASIDE`], with which the operator gives up waiting for a copy.
const ACCEPT: &str = "ACCEPT";
pub(crate) const DELETED: &str = "the store's files were deleted";

/// Whether the store in `path` is set aside, and not yet replaced.
pub(crate) fn is_pending(path: &Path) -> bool {
    pending(path).is_some()
}

/// Where that store lies.
pub(crate) fn pending(path: &Path) -> Option<PathBuf> {
    Some(path.join(ASIDE)).filter(|aside| files().exists(aside))
}

/// What the operator can do if no copy is left.
pub(crate) fn last_resort(path: &Path) -> String {
    let accept = path.join(ASIDE).join(ACCEPT);
    format!(
        "to go on with what can be read of it, create the file {} and restart this node",
        accept.display()
    )
}

/// Deletes the damaged engine, now that a complete copy has taken its place.
pub(crate) fn discard(path: &Path) -> io::Result<()> {
    match is_pending(path) {
        true => files().remove_dir_all(&path.join(ASIDE)),
        false => Ok(()),
    }
}

/// Replaces the engine in `path` if it is damaged. One that `has_copies` waits for them, and any other is salvaged.
pub(crate) fn replace_if_damaged(
    way: StorageWay,
    path: &Path,
    has_copies: bool,
    record: &Record,
) -> anyhow::Result<()> {
    let (aside, flag) = (path.join(ASIDE), DamageFlag::of(path));
    let waits = has_copies && !files().exists(&aside.join(ACCEPT));
    let is_done = !is_pending(path) || waits && crate::exists(way, path);
    let Some(name) = name(way).filter(|_| flag.reason().is_some() || !is_done) else {
        return Ok(());
    };
    reached("a node sets its damaged store aside");
    let (own, names) = (path.join(name), [aside.clone(), path.to_owned()]);
    files().create_private_dirs(&aside)?;
    let flag_aside = DamageFlag::of(&aside);
    if flag_aside.reason().is_none() {
        move_engine(&own, &aside.join(name))?;
        sync_names(&names)?;
        flag_aside.set(flag.reason().unwrap_or(DELETED));
    }
    // this one stood in, or was salvaged just before a crash
    move_engine(&own, &aside.join("stale"))?;
    remove(&aside.join("stale"))?;
    DamageFlag::clear(path)?;
    let damage = flag_aside.reason().unwrap_or_default();
    if waits {
        let tables = [Table::Meta, Table::Retained];
        create_with(way, path, |new| {
            copy(way, &aside, &tables, is_retained, new).map(drop)
        })?;
        record.found(damage, "this node's store is replaced by a copy", 0);
        return sync_names(&names);
    }
    log::warn!(damage = damage; "the store is damaged: its readable rows are copied into a new one, which takes a while");
    let mut found = (Salvaged::default(), Losses::default());
    let created = ensure_room(way, &aside).and_then(|()| {
        create_with(way, path, |new| {
            let is_wanted = |table, key: &[u8]| !is_log_position(table, key);
            found = (
                copy(way, &aside, &Table::ALL, is_wanted, new)?,
                repair(new)?,
            );
            Ok(())
        })
    });
    created.with_context(|| {
        let aside = aside.display();
        format!("{damage}; the repair needs room for a second store: free some, or move {aside} away to start empty")
    })?;
    let ((salvaged, losses), kept) = (found, keeping_place(path));
    losses.log();
    let outcome = format!(
        "{}; the damaged files are in {}",
        summary(&salvaged, &losses),
        kept.display()
    );
    record.found(damage, &outcome, losses.messages);
    sync_names(&names)?;
    files().rename(&aside, &kept)?;
    sync_names(&names[1..])
}

/// Fails unless the disk has room for the readable rows of the store in `aside`. Its files may be far larger than those.
fn ensure_room(way: StorageWay, aside: &Path) -> anyhow::Result<()> {
    let (free, mut bytes) = (files().free_bytes(aside).unwrap_or(u64::MAX), 0);
    salvage(way, aside, &Table::ALL, &mut |_, key, value| {
        bytes += (key.len() + value.len()) as u64;
        Ok(())
    })?;
    // a B-tree's pages are not full, and fjall has a journal beside its tables
    let needed = bytes + bytes / 4;
    anyhow::ensure!(
        needed <= free,
        "it needs about {needed} bytes, and {free} are free"
    );
    Ok(())
}

/// Moves the engine of a node that begins anew in its cluster out of the way, and creates an empty one.
pub(crate) fn retire(way: StorageWay, path: &Path) -> anyhow::Result<()> {
    let (Some(name), kept) = (name(way), keeping_place(path)) else {
        return Ok(());
    };
    files().create_private_dirs(&kept)?;
    move_engine(&path.join(name), &kept.join(name))?;
    move_engine(&path.join(ASIDE), &kept.join(ASIDE))?;
    DamageFlag::clear(path)?;
    create_with(way, path, |_| Ok(()))?;
    sync_names(&[kept, path.to_owned()])
}

fn keeping_place(path: &Path) -> PathBuf {
    let names = (wall_ms() / 1000..).map(|second| path.join(format!("damaged-{second}")));
    let mut free = names.filter(|name| !files().exists(name));
    free.next().unwrap_or_default()
}

fn move_engine(from: &Path, to: &Path) -> io::Result<()> {
    if files().exists(from) {
        remove(to)?;
        files().rename(from, to)?;
    }
    Ok(())
}

fn remove(path: &Path) -> io::Result<()> {
    match (files().is_dir(path), files().exists(path)) {
        (true, _) => files().remove_dir_all(path),
        (_, true) => files().remove_file(path),
        _ => Ok(()),
    }
}

/// Commits the readable rows of the closed engine in `from` to another engine.
pub(crate) fn copy(
    way: StorageWay,
    from: &Path,
    tables: &[Table],
    is_wanted: fn(Table, &[u8]) -> bool,
    to: &mut dyn Engine,
) -> Result<Salvaged> {
    let (mut pages, mut unreadable) = (Pages::default(), Vec::new());
    let mut salvaged = salvage(way, from, tables, &mut |table, key, value| {
        if check::read(table, key, value).is_err() {
            unreadable.extend(Some(table).filter(|new| unreadable.last() != Some(new)));
        } else if is_wanted(table, key) {
            pages.set(to, table, key, Some(value.to_vec()))?;
        }
        Ok(())
    })?;
    pages.commit(to)?;
    unreadable.retain(|table| !salvaged.incomplete.contains(table));
    salvaged.incomplete.extend(unreadable);
    Ok(salvaged)
}

/// What is lost, for people.
pub(crate) fn summary(salvaged: &Salvaged, losses: &Losses) -> String {
    let tables = Vec::from_iter(salvaged.incomplete.iter().map(|table| table.name()));
    let (sessions, bits) = (losses.sessions(), salvaged.corrected_bits);
    let parts = [
        (bits > 0).then(|| format!("wrong bits corrected: {bits}")),
        (losses.messages > 0).then(|| format!("queued messages lost: {}", losses.messages)),
        (sessions > 0).then(|| format!("sessions that lost messages or are gone: {sessions}")),
        (!tables.is_empty()).then(|| format!("tables that lost rows: {}", tables.join(", "))),
        (salvaged.may_lack_commits).then(|| "whole commits may be lost".to_owned()),
    ];
    let is_whole = parts[1..].iter().all(Option::is_none);
    let whole = is_whole.then(|| "nothing is lost".to_owned());
    Vec::from_iter(parts.into_iter().chain([whole]).flatten()).join("; ")
}
