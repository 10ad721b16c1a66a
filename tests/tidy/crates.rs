// SPDX-License-Identifier: Apache-2.0
//! The workspace's crates are those of ARCHITECTURE.md, use only what it allows, and stay small enough to read.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const LINES_MAX: usize = 20_000;
/// Each of these is one subject, and their public API is released as it is.
const MAY_BE_LONGER: [&str; 2] = ["shards", "cluster"];

/// A row of the table of crates.
pub(crate) struct Crate {
    pub(crate) folder: &'static str,
    /// The package's name without `corqtt-`; `src` for the root crate.
    pub(crate) name: &'static str,
    may_use: Vec<&'static str>,
}

impl Crate {
    fn manifest(&self) -> String {
        let folder = if self.name == "src" { "" } else { self.folder };
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        fs::read_to_string(root.join(folder).join("Cargo.toml")).expect(self.folder)
    }

    pub(crate) fn source_folder(&self) -> String {
        match self.name {
            "src" => self.name.to_owned(),
            _ => format!("{}/src", self.folder),
        }
    }

    /// The crate's source files, without those of the crates in its subfolders.
    pub(crate) fn files<'a>(
        &self,
        sources: &'a [(PathBuf, String)],
    ) -> impl Iterator<Item = &'a (PathBuf, String)> + use<'a> {
        let root = self.source_folder();
        sources.iter().filter(move |(path, _)| {
            let below = path.strip_prefix(&root);
            below.is_ok_and(|below| below.iter().all(|name| name != "src"))
        })
    }
}

pub(crate) fn documented() -> Vec<Crate> {
    let (_, section) = include_str!("../../ARCHITECTURE.md")
        .split_once("## Crates")
        .expect("the section on crates");
    let lines = section.lines().skip_while(|line| !line.starts_with("| `"));
    let quoted = |cell: &'static str| cell.split('`').skip(1).step_by(2);
    let row = |line: &'static str| {
        let cells: Vec<_> = line.split('|').collect();
        let folder = quoted(cells[1]).next().expect(line).trim_end_matches('/');
        Crate {
            folder,
            name: folder.rsplit('/').next().expect(line),
            may_use: quoted(cells[3]).collect(),
        }
    };
    lines.take_while(|line| !line.is_empty()).map(row).collect()
}

#[test]
fn every_crate_is_in_the_architecture() {
    let (_, members) = include_str!("../../Cargo.toml")
        .split_once("members = [")
        .expect("the workspace's members");
    let (members, _) = members.split_once(']').expect("the end of the list");
    let members = members.split('"').skip(1).step_by(2);
    let members = members.map(|folder| if folder == "." { "src" } else { folder });
    assert_eq!(
        BTreeSet::from_iter(members),
        documented().iter().map(|member| member.folder).collect()
    );
}

#[test]
fn a_crate_uses_only_what_the_architecture_allows() {
    let crates = documented();
    for member in &crates {
        let (mut allowed, mut next) = (BTreeSet::new(), member.may_use.clone());
        while let Some(name) = next.pop() {
            let used = crates.iter().find(|other| other.name == name).expect(name);
            if allowed.insert(name) {
                next.extend(&used.may_use);
            }
        }
        let manifest = member.manifest();
        let (_, dependencies) = manifest
            .split_once("\n[dependencies]")
            .expect(member.folder);
        let lines = dependencies
            .lines()
            .take_while(|line| !line.starts_with('['));
        for line in lines.filter_map(|line| line.strip_prefix("corqtt-")) {
            let name = line.split(['.', ' ']).next().expect(line);
            assert!(
                allowed.contains(name),
                "{} may not use {name}",
                member.folder
            );
        }
    }
}

#[test]
fn the_libraries_whose_files_we_parse_are_pinned_to_a_minor_version() {
    for name in ["fjall", "lsm-tree", "redb", "sfa"] {
        let mut lines = include_str!("../../Cargo.toml").lines();
        let line = lines.find(|line| line.starts_with(&format!("{name} = ")));
        let version = line.and_then(|line| line.split('"').nth(1)).expect(name);
        assert!(
            version.starts_with('~') && version.contains('.'),
            "{name} {version}"
        );
    }
}

#[test]
fn no_crate_is_too_long_to_read() {
    let sources = super::sources();
    for member in documented() {
        let root = member.source_folder();
        let is_test = |path: &Path| path.to_string_lossy()[root.len()..].contains("tests");
        let lines: usize = member
            .files(&sources)
            .filter(|(path, _)| !is_test(path))
            .map(|(_, text)| super::lines_without_tests(text))
            .sum();
        println!("{lines:6} {}", member.folder);
        assert!(lines > 0, "{root} has no code");
        assert!(
            lines <= LINES_MAX || MAY_BE_LONGER.contains(&member.name),
            "{} has {lines} lines without its tests: split it",
            member.folder
        );
    }
}
