// SPDX-License-Identifier: Apache-2.0
//! No two modules import each other, directly or through others.
//!
//! A module counts together with its submodules. Those may use what their parent defines, and are compared with each other.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::crates::Crate;

/// The path of a module in its crate.
pub(crate) type Module<'a> = Vec<&'a str>;

#[test]
fn modules_import_each_other_in_no_circle() {
    let sources = super::sources();
    let crates = super::crates::documented();
    let is_checked =
        |member: &&Crate| !member.folder.starts_with("shards") && member.name != "bench";
    for member in crates.iter().filter(is_checked) {
        let root = member.source_folder();
        let files = member.files(&sources).filter_map(|(path, text)| {
            let module = module_of(path.strip_prefix(&root).ok()?);
            (!module.contains(&"tests")).then_some((module, text.as_str()))
        });
        let found = in_circles(&between_siblings(&files.collect()));

        assert!(found.is_empty(), "import circles in {root}: {found:#?}");
    }
}

#[test]
fn a_circle_through_a_submodule_and_a_third_module_is_found() {
    let files = BTreeMap::from([
        (vec!["a"], "mod inner;"),
        (vec!["a", "inner"], "use crate::{other::{X, Y}, b::Z};"),
        (vec!["b"], "fn f() { super::c::g() }"),
        (vec!["c"], "use crate::a::A;"),
        (vec!["other"], "// crate::a"),
    ]);
    assert_eq!(
        in_circles(&between_siblings(&files)),
        ["a -> b", "b -> c", "c -> a"]
    );
}

pub(crate) fn module_of(file: &Path) -> Module<'_> {
    let file = file.to_str().expect("a UTF-8 name").trim_end_matches(".rs");
    let names = file.split('/');
    names
        .filter(|name| !["mod", "lib", "main"].contains(name))
        .collect()
}

/// The imports, each between the two sibling modules that hold its ends.
fn between_siblings(files: &BTreeMap<Module<'_>, &str>) -> BTreeSet<(String, String)> {
    let mut imports = BTreeSet::new();
    for (from, text) in files {
        for to in imported(from, text) {
            // where the two paths part
            if let Some(at) = from.iter().zip(&to).position(|(one, other)| one != other) {
                imports.insert((from[..=at].join("::"), to[..=at].join("::")));
            }
        }
    }
    imports
}

/// The imports that are part of a circle.
pub(crate) fn in_circles(imports: &BTreeSet<(String, String)>) -> Vec<String> {
    let reaches = |from: &String, goal: &String| {
        let (mut seen, mut next) = (BTreeSet::new(), vec![from]);
        while let Some(module) = next.pop() {
            let onward = imports.iter().filter(|(from, _)| from == module);
            next.extend(onward.map(|(_, to)| to).filter(|to| seen.insert(*to)));
        }
        seen.contains(goal)
    };
    let circular = imports.iter().filter(|(from, to)| reaches(to, from));
    circular
        .map(|(from, to)| format!("{from} -> {to}"))
        .collect()
}

/// The paths that begin with `crate` or `super` in a module's code, without its tests, from the crate's root.
pub(crate) fn imported<'a>(module: &Module<'a>, text: &'a str) -> Vec<Module<'a>> {
    let lines = text
        .lines()
        .take_while(|line| !line.ends_with("mod tests {"));
    let code = lines.flat_map(|line| line.split("//").next());
    let is_name = |c: char| c.is_alphanumeric() || c == '_';
    let (mut found, mut path, mut groups) = (Vec::new(), None::<Module<'a>>, Vec::new());
    // each piece is a name, if any, and the character behind it
    for piece in code.flat_map(|line| line.split_inclusive(|c| !is_name(c))) {
        match piece.trim_end_matches(|c| !is_name(c)) {
            "" => {}
            "crate" if piece.ends_with(':') => path = Some(Vec::new()),
            "super" if piece.ends_with(':') => _ = path.get_or_insert_with(|| module.clone()).pop(),
            name => path.iter_mut().for_each(|path| path.push(name)),
        }
        match piece.chars().last() {
            Some(':') => {}
            Some('{') if path.is_some() => groups.extend(path.clone()),
            Some(' ') if !groups.is_empty() => {}
            last => {
                found.extend(path.take());
                if last == Some('}') {
                    groups.pop();
                }
                path = groups.last().cloned();
            }
        }
    }
    found
}
