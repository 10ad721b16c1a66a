// SPDX-License-Identifier: Apache-2.0
//! What holds for all sources, read as text.

mod crates;
mod files;
mod imports;
mod shard;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn sources() -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    let mut folders: Vec<PathBuf> = ["src", "shards", "cluster", "quic", "bench", "fuzz", "tests"]
        .iter()
        .map(|name| root.join(name))
        .collect();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("a folder of the sources") {
            let path = entry.expect("an entry of it").path();
            if path.is_dir() && path.file_name().is_some_and(|name| name != "target") {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("a source file");
                let path = path.strip_prefix(root).expect("below the root").to_owned();
                found.push((path, text));
            }
        }
    }
    assert!(found.len() > 50, "the sources are somewhere else");
    found
}

fn lines_without_tests(text: &str) -> usize {
    text.lines()
        .take_while(|line| *line != "mod tests {")
        .count()
}

#[test]
fn glommio_is_imported_in_one_file() {
    let users: Vec<_> = sources()
        .into_iter()
        .filter(|(_, text)| text.contains(concat!("glommio", "::")))
        .map(|(path, _)| path)
        .collect();
    assert_eq!(users, [Path::new("shards/src/flows/event_loop/driver.rs")]);
}

#[test]
fn every_source_says_its_licence_in_the_first_line() {
    let missing: Vec<_> = sources()
        .into_iter()
        .filter(|(_, text)| !text.starts_with("// SPDX-License-Identifier: Apache-2.0\n"))
        .map(|(path, _)| path)
        .collect();
    assert!(missing.is_empty(), "without a licence line: {missing:?}");
}

#[test]
fn crates_with_rules_forbid_unsafe_code() {
    let missing: Vec<_> = sources()
        .into_iter()
        .filter(|(path, text)| {
            path.ends_with("src/lib.rs")
                && path.starts_with("shards")
                && !text.contains("#![forbid(unsafe_code)]")
        })
        .map(|(path, _)| path)
        .collect();
    assert!(
        missing.is_empty(),
        "without forbid(unsafe_code): {missing:?}"
    );
}

#[test]
fn every_rule_of_the_cluster_names_tests_that_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |path: &str| fs::read_to_string(root.join(path)).expect(path);
    for rule in read("tests/durability/cluster/rules.tsv").lines().skip(1) {
        for test in rule.split('\t').nth(2).expect(rule).split(' ') {
            let (path, name) = test.split_once("::").expect(rule);
            assert!(
                read(path).contains(&format!(" {name}(")),
                "there is no {test}"
            );
        }
    }
}

#[test]
fn the_simulation_lists_every_rare_path() {
    let sources = sources();
    let marks = sources
        .iter()
        .filter(|(path, _)| !path.starts_with("tests/tidy"));
    let marks = marks.flat_map(|(_, text)| text.split("reached(\"").skip(1));
    let marked: BTreeSet<_> = marks.filter_map(|rest| rest.split('"').next()).collect();
    let lists = include_str!("../durability/simulation/src/paths.rs")
        .split(": [&str; ")
        .skip(1);
    let lists = lists.filter_map(|rest| rest.split("];").next());
    let listed: BTreeSet<_> = lists
        .flat_map(|list| list.split('"').skip(1).step_by(2))
        .collect();
    assert_eq!(marked, listed);
}

#[test]
fn every_long_file_is_explained_in_the_architecture() {
    let map = include_str!("../../ARCHITECTURE.md");
    for (path, text) in sources() {
        let path = path.to_str().expect("a UTF-8 name");
        if !path.contains("tests") && lines_without_tests(&text) > 800 {
            assert!(
                map.contains(&format!("| `{path}` |")),
                "{path} has more than 800 lines: split it, or add it to the table of long files"
            );
        }
    }
}
