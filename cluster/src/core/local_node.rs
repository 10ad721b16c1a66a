// SPDX-License-Identifier: Apache-2.0
//! This node's identity, stored as one line in the file `node` of its Raft directory: the Raft id, the incarnation, and the
//! cluster id once that is known.
//!
//! An incarnation's number is written before it is used, so no two incarnations share a number. The line has no room for a
//! checksum, so the file `node.json` repeats it with one.

use std::fs;
use std::io;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use corqtt_port::atomic_file::{self, Durability, Ownership};
use corqtt_port::integrity::{damaged, matches_checksum, unreadable, with_checksum};
use corqtt_port::kernel;

use crate::entry::{Incarnation, NodeId};

pub(super) const COPY: &str = "node.json";

/// This node's Raft id, current incarnation and cluster id.
#[derive(Debug)]
pub(crate) struct LocalNode {
    directory: PathBuf,
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) cluster: Option<NonZeroU64>,
}

impl LocalNode {
    /// Reads the identity from a Raft directory and begins the next incarnation. A missing directory or file is created,
    /// with a new Raft id.
    ///
    /// # Errors
    /// The directory cannot be used, its file `node` is malformed, or no random id can be drawn.
    pub(crate) fn begin(directory: &Path) -> io::Result<Self> {
        let named = |error: io::Error| {
            let path = directory.display();
            io::Error::new(error.kind(), format!("the raft directory {path}: {error}"))
        };
        fs::create_dir_all(directory).map_err(named)?;
        let (node, incarnation, cluster) = match fs::read_to_string(directory.join("node")) {
            Ok(text) => parse(&text).ok_or_else(|| {
                named(io::Error::other(
                    "its file \"node\" is not a node's; restore it, or remove the directory and join anew",
                ))
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                (NodeId(draw().map_err(named)?), Incarnation(0), None)
            }
            Err(error) => return Err(named(error)),
        };
        let mut local_node = Self {
            directory: directory.to_owned(),
            node,
            incarnation,
            cluster,
        };
        local_node.begin_again().map_err(named)?;
        Ok(local_node)
    }

    /// The last incarnation that was begun on a Raft directory.
    pub(super) fn last_incarnation(directory: &Path) -> io::Result<Incarnation> {
        let found = parse(&fs::read_to_string(directory.join("node"))?);
        let (_, incarnation, _) = found.ok_or(io::ErrorKind::InvalidData)?;
        Ok(incarnation)
    }

    /// Begins the next incarnation, and stores its number.
    pub(crate) fn begin_again(&mut self) -> io::Result<()> {
        let next = Incarnation(self.incarnation.0 + 1);
        self.write(next, self.cluster)?;
        self.incarnation = next;
        Ok(())
    }

    /// Stores the id of this node's cluster.
    pub(crate) fn set_cluster(&mut self, cluster: NonZeroU64) -> io::Result<()> {
        if self.cluster != Some(cluster) {
            self.write(self.incarnation, Some(cluster))?;
            self.cluster = Some(cluster);
        }
        Ok(())
    }

    fn write(&self, incarnation: Incarnation, cluster: Option<NonZeroU64>) -> io::Result<()> {
        let cluster = cluster.map_or(0, NonZeroU64::get);
        let line = format!("{:016x} {} {cluster:016x}\n", self.node.0, incarnation.0);
        let replace = |name, text: &str, durability| {
            let path = self.directory.join(name);
            atomic_file::replace(&path, &[text.as_bytes()], Ownership::Process, durability)
        };
        replace("node", &line, Durability::Synced)?;
        // a copy that is older, torn or missing proves nothing
        let copy = with_checksum(&format!(r#"{{"format":1,"node":"{}"}}"#, line.trim_end()));
        replace(COPY, &copy, Durability::Unsynced)
    }
}

/// Holds the file `node` against its copy. Returns whether the node has joined a cluster; `None` if the file is missing.
pub(super) fn verify(directory: &Path) -> io::Result<Option<bool>> {
    let copy = fs::read_to_string(directory.join(COPY)).unwrap_or_default();
    let line = copy
        .rsplit_once(r#""node":""#)
        .and_then(|(_, rest)| rest.strip_suffix("\"}"));
    let copy = line
        .filter(|_| matches_checksum(copy.as_bytes()))
        .and_then(parse);
    let path = directory.join("node");
    let text = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| unreadable(&path, error))?,
    };
    let found = str::from_utf8(&text).ok().and_then(parse);
    // an earlier release gives a node new random ids, and leaves the copy as it is
    let is_new = |old: NonZeroU64, id: NonZeroU64| (old.get() ^ id.get()).count_ones() > 8;
    let found = found.filter(|(node, incarnation, cluster)| {
        copy.is_none_or(|copy| {
            let is_outdated = is_new(copy.0.0, node.0)
                || copy
                    .2
                    .zip(*cluster)
                    .is_some_and(|(old, id)| is_new(old, id));
            is_outdated && text.ends_with(b"\n")
                || copy.0 == *node && copy.1 <= *incarnation && copy.2.or(*cluster) == *cluster
        })
    });
    let (.., cluster) = found.ok_or_else(|| damaged(&path, "it is not what was written"))?;
    Ok(Some(cluster.is_some()))
}

fn parse(text: &str) -> Option<(NodeId, Incarnation, Option<NonZeroU64>)> {
    let mut words = text.trim_end().split(' ');
    let node = NodeId::new(u64::from_str_radix(words.next()?, 16).ok()?)?;
    let incarnation = Incarnation(words.next()?.parse().ok()?);
    let cluster = u64::from_str_radix(words.next()?, 16).ok()?;
    words
        .next()
        .is_none()
        .then_some((node, incarnation, NonZeroU64::new(cluster)))
}

/// Reads the Raft id and cluster id from a Raft directory, without beginning an incarnation.
pub(super) fn member_of(directory: &Path) -> io::Result<(NodeId, NonZeroU64)> {
    match parse(&fs::read_to_string(directory.join("node"))?) {
        Some((node, _, Some(cluster))) => Ok((node, cluster)),
        _ => Err(io::Error::other(
            "the directory belongs to no member of a cluster",
        )),
    }
}

/// Whether this is the Raft directory of a node that has joined a cluster.
#[must_use]
pub fn is_member_directory(directory: &Path) -> bool {
    member_of(directory).is_ok()
}

/// Draws a random id that is not 0.
pub(crate) fn draw() -> io::Result<NonZeroU64> {
    loop {
        if let Some(number) = NonZeroU64::new(kernel::random()?) {
            return Ok(number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_stays_itself_and_counts_its_starts() {
        let directory = crate::testing::Directory::new();
        let path = directory.path().join("raft");
        let first = LocalNode::begin(&path).expect("a node");
        assert_eq!(first.incarnation, Incarnation(1));
        let mut second = LocalNode::begin(&path).expect("the same node");
        assert_eq!(
            (second.node, second.incarnation),
            (first.node, Incarnation(2))
        );
        second.begin_again().expect("it is written");
        second.set_cluster(NonZeroU64::MAX).expect("it is written");
        let third = LocalNode::begin(&path).expect("the same node");
        assert_eq!(
            (third.incarnation, third.cluster),
            (Incarnation(4), Some(NonZeroU64::MAX))
        );
        assert_eq!(verify(&path).ok(), Some(Some(true)));
        let line = fs::read_to_string(path.join("node")).expect("a file");
        for wrong in [line.replace(" 4 ", " 0 "), line.replace("f\n", "e\n")] {
            fs::write(path.join("node"), wrong).expect("a file");
            assert!(verify(&path).is_err());
        }
        fs::write(path.join("node"), "0123456789abcdef 1 0\n").expect("a file");
        assert_eq!(verify(&path).ok(), Some(Some(false)));
        fs::write(path.join("node"), "0000000000000000 1 0\n").expect("a file");
        let error = LocalNode::begin(&path).expect_err("0 is nobody");
        assert!(
            error
                .to_string()
                .contains("its file \"node\" is not a node's"),
            "{error}"
        );
        let other = LocalNode::begin(&directory.path().join("other")).expect("another node");
        assert_ne!(other.node, first.node);
    }
}
