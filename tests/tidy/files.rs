// SPDX-License-Identifier: Apache-2.0
//! No two files of the shard's crates import each other, directly or through others.
//!
//! Unlike in `imports.rs`, a file does not count together with its submodules. A `pub use` only hands a name on: whoever
//! uses the name imports the file that defines it.

use std::collections::{BTreeMap, BTreeSet};

use super::imports::{Module, imported, in_circles, module_of};

/// `shards/session` is missing: its files hold methods of `Session` together with the types of its fields.
const CRATES: [&str; 5] = [
    "shards/src",
    "shards/port/src",
    "shards/codec/src",
    "shards/topics/src",
    "shards/transport/src",
];
/// Here a submodule may use what its parent defines, because submodules hold methods of their parent's type.
const USES_PARENTS: &str = "shards/topics/src";
/// Stands for the `*` of `pub use module::*`, because a path holds only names.
const GLOB: &str = "_";

#[test]
fn files_import_each_other_in_no_circle() {
    let sources = super::sources();
    let mut found = BTreeMap::new();
    for root in CRATES {
        let files = sources.iter().filter_map(|(path, text)| {
            let module = module_of(path.strip_prefix(root).ok()?);
            (!module.contains(&"tests")).then_some((module, text.as_str()))
        });
        let mut imports = between_files(&files.collect());
        if root == USES_PARENTS {
            imports.retain(|(from, to)| !from.starts_with(&format!("{to}::")));
        }
        assert!(!imports.is_empty(), "no imports were found in {root}");
        found.insert(root, in_circles(&imports));
    }
    found.retain(|_, circles| !circles.is_empty());

    assert!(found.is_empty(), "import circles: {found:#?}");
}

#[test]
fn a_circle_through_a_re_export_and_a_submodule_is_found() {
    let files = BTreeMap::from([
        (vec![], "pub use a::*;\npub use b::{\n    B,\n};"),
        (vec!["a"], "use inner::Inner;"),
        (vec!["a", "inner"], "use crate::B;"),
        (vec!["b"], "use crate::{A, c::C};"),
        (vec!["c"], "pub use crate::b::B;"),
    ]);
    assert_eq!(
        in_circles(&between_files(&files)),
        ["a -> a::inner", "a::inner -> b", "b -> a"]
    );
}

/// The imports, each from a file to the file that defines the name.
fn between_files(files: &BTreeMap<Module<'_>, &str>) -> BTreeSet<(String, String)> {
    let texts: BTreeMap<_, _> = files
        .iter()
        .map(|(module, text)| (module, split_re_exports(module, text, files)))
        .collect();
    let re_exports = texts
        .iter()
        .map(|(module, (_, re_exports))| (module.as_slice(), imported(module, re_exports)))
        .collect();
    let mut imports = BTreeSet::new();
    for (from, (code, _)) in &texts {
        for path in imported(from, code) {
            let to = defining_file(&path, &re_exports);
            if to != from.as_slice() {
                imports.insert((from.join("::"), to.join("::")));
            }
        }
    }
    imports
}

/// A file's code without its `pub use` items, and those items. Each `use` of a submodule gets its path from the root.
fn split_re_exports(
    module: &Module<'_>,
    text: &str,
    files: &BTreeMap<Module<'_>, &str>,
) -> (String, String) {
    let (mut code, mut re_exports, mut in_re_export) = (String::new(), String::new(), false);
    for line in text.split_inclusive('\n') {
        let mut line = line.to_owned();
        if let Some((visibility, path)) = line.split_once("use ")
            && ["", "pub ", "pub(crate) ", "pub(super) "].contains(&visibility)
        {
            in_re_export = !visibility.is_empty();
            let path = path.trim_start_matches("self::");
            let first = path.split("::").next().unwrap_or(path);
            if files.contains_key(&[module.as_slice(), &[first]].concat()) {
                let path = [&["crate"], module.as_slice(), &[path]].concat();
                line = format!("use {}", path.join("::"));
            }
        }
        if in_re_export {
            re_exports += &line.replace('*', GLOB);
            in_re_export = !line.contains(';');
        } else {
            code += &line;
        }
    }
    (code, re_exports)
}

/// Follows `path` through the re-exports, which are given for every file.
fn defining_file<'a>(
    path: &'a [&'a str],
    re_exports: &'a BTreeMap<&'a [&'a str], Vec<Module<'a>>>,
) -> &'a [&'a str] {
    let mut prefixes = (0..=path.len()).rev().map(|length| path.split_at(length));
    let (file, rest) = prefixes
        .find(|(file, _)| re_exports.contains_key(file))
        .expect("the root");
    let source_of = |name: &&str| {
        re_exports[file]
            .iter()
            .find(|source| source.last() == Some(name))
    };
    match rest
        .first()
        .and_then(|name| source_of(name).or_else(|| source_of(&GLOB)))
    {
        Some(source) => defining_file(source, re_exports),
        None => file,
    }
}
