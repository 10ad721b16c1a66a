// SPDX-License-Identifier: Apache-2.0
//! A shard's state is in parts that keep it private and know nothing of the shard.
//!
//! A file that uses `Shard` holds flows. Every other file of the crate is held to the rules of a part.

use std::collections::BTreeMap;

use super::imports::{Module, imported, in_circles, module_of};

const FIELDS_MAX: usize = 30;
/// The fields of `Shard` that are no part of this crate: constants of a turn, and a table from `corqtt_topics`.
const FOREIGN: [&str; 4] = ["me", "config", "now", "retained"];

#[test]
fn a_shard_is_a_few_parts_with_private_fields_and_checked_invariants() {
    let sources = super::sources();
    let files = files(&sources);
    let fields = fields_of(files[&vec!["shard"]], "Shard").expect("the struct Shard");
    assert!(fields.len() <= FIELDS_MAX, "{} fields", fields.len());
    for field in fields {
        let field = field.trim_start_matches("pub(crate) ");
        let (name, part) = field.split_once(": ").expect(field);
        if FOREIGN.contains(&name) {
            continue;
        }
        let mut defined = files
            .values()
            .filter_map(|text| Some((text, fields_of(text, part)?)));
        let (text, fields) = defined
            .next()
            .unwrap_or_else(|| panic!("{name} is no struct of its own"));
        assert!(!is_flow(text), "the file of {part} uses Shard");
        assert!(
            fields
                .iter()
                .all(|field| !field.starts_with("pub ") && !field.starts_with("pub(")),
            "{part} has an open field"
        );
        let check = format!("self.{name}.assert_invariants();");
        assert!(
            files[&vec!["shard", "invariants"]].contains(&check),
            "{part} is not checked"
        );
    }
}

#[test]
fn parts_import_no_flow_and_each_other_in_no_circle() {
    let sources = super::sources();
    let files = files(&sources);
    let mut imports = Vec::new();
    // the crate's root only re-exports
    for (from, text) in files
        .iter()
        .filter(|(module, text)| !module.is_empty() && !is_flow(text))
    {
        for path in imported(from, text) {
            let in_file = |length| files.get_key_value(&path[..length]);
            let (to, text) = (0..=path.len()).rev().find_map(in_file).expect("the root");
            assert!(!is_flow(text), "{from:?} imports from the flow {to:?}");
            if to != from {
                imports.push((from.join("::"), to.join("::")));
            }
        }
    }
    assert!(imports.len() > 50, "the imports were not found");
    assert_eq!(in_circles(&imports.into_iter().collect()), [""; 0]);
}

fn files(sources: &[(std::path::PathBuf, String)]) -> BTreeMap<Module<'_>, &str> {
    let files = sources.iter().filter_map(|(path, text)| {
        Some((
            module_of(path.strip_prefix("shards/src").ok()?),
            text.as_str(),
        ))
    });
    files
        .filter(|(module, _)| !module.contains(&"tests"))
        .collect()
}

fn is_flow(text: &str) -> bool {
    let is_import = |line: &str| {
        line.starts_with("use crate::shard::")
            && line
                .split(|c: char| !c.is_alphanumeric())
                .any(|word| word == "Shard")
    };
    text.contains("impl Shard {") || text.lines().any(is_import)
}

/// The fields of a struct that `text` defines, as they are written.
fn fields_of<'a>(text: &'a str, name: &str) -> Option<Vec<&'a str>> {
    if let Some((_, rest)) = text.split_once(&format!(" struct {name}(")) {
        return Some(rest.lines().take(1).collect());
    }
    let (_, rest) = text.split_once(&format!(" struct {name} {{\n"))?;
    let lines = rest.lines().take_while(|line| *line != "}");
    Some(
        lines
            .filter_map(|line| line.trim().strip_suffix(','))
            .filter(|line| !line.starts_with("//"))
            .collect(),
    )
}
