// SPDX-License-Identifier: Apache-2.0
//! A shard's state is in parts that keep it private and know nothing of the shard.
//!
//! The parts are layers, in the order of the table in ARCHITECTURE.md. Only `shard/` and `flows/` use `Shard`.

use std::collections::BTreeMap;

use super::imports::{Module, imported, module_of};

/// The fields of `Shard` that are no part of this crate: constants, what all shards share, and a table from `corqtt_topics`.
const FOREIGN: [&str; 5] = ["me", "config", "node", "now", "retained"];

#[test]
fn a_shard_consists_of_parts_with_private_fields_and_checked_invariants() {
    let sources = super::sources();
    let files = files(&sources);
    let fields = fields_of(files[&vec!["shard"]], "Shard").expect("the struct Shard");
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
fn each_layer_imports_only_those_below_it() {
    let map = include_str!("../../ARCHITECTURE.md");
    let (_, table) = map
        .split_once("| Layer in `shards/src/` |")
        .expect("the table of layers");
    let rows = table.lines().skip(2).take_while(|row| !row.is_empty());
    let cells = rows.filter_map(|row| row.split('|').nth(1));
    let layers: Vec<&str> = cells
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .map(|name| name.trim_end_matches('/').trim_end_matches(".rs"))
        .collect();
    let height = |name: &str| layers.iter().position(|layer| *layer == name);

    let sources = super::sources();
    let mut count = 0;
    for (from, text) in files(&sources) {
        // the crate's root only re-exports
        let Some(layer) = from.first() else { continue };
        assert!(height(layer).is_some(), "the table lacks {layer}");
        assert!(
            !is_flow(text) || ["flows", "shard"].contains(layer),
            "{from:?} uses Shard, so it belongs in flows/"
        );
        for to in imported(&from, text) {
            let is_function_of_root = to == ["crash_point"];
            assert!(
                is_function_of_root || height(to[0]).is_some_and(|to| Some(to) <= height(layer)),
                "{from:?} imports {to:?}, which is not below it"
            );
            count += 1;
        }
    }
    assert!(count > 500, "the imports were not found");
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
