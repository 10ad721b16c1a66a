// SPDX-License-Identifier: Apache-2.0
//! Expands `~`, `$NAME`, `${NAME}` and `${NAME:-default}` in paths, from the environment of the process.

use std::path::{Path, PathBuf};

/// Stands for the folder of the settings file, in that file and in the flags and variables beside it.
const CONF_DIR: &str = "CORQTT_CONF_DIR";

/// Expands a path, unless a file or a non-empty directory has the literal name: release 0.1.0 expanded nothing, and may
/// have stored data there. Such a path comes with a warning.
pub(super) fn unless_existing(
    written: &str,
    conf_dir: Option<&Path>,
) -> Result<(PathBuf, Option<String>), String> {
    let literal = Path::new(written);
    let has_entries = || {
        literal
            .read_dir()
            .is_ok_and(|mut entries| entries.next().is_some())
    };
    match expand(written, conf_dir) {
        Ok(path) if path == literal => Ok((path, None)),
        _ if literal.is_file() || has_entries() => Ok((
            literal.to_owned(),
            Some(format!(
                "{written} exists under this literal name, so it is used and not expanded; stop the broker and move it to use the expanded path"
            )),
        )),
        expanded => expanded.map(|path| (path, None)),
    }
}

/// Expands a path. The error is a sentence that names the cause.
pub(super) fn expand(written: &str, conf_dir: Option<&Path>) -> Result<PathBuf, String> {
    let written = match written.strip_prefix('~') {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => format!("${{HOME}}{rest}"),
        Some(_) if written.contains('/') => {
            return Err("~USER is not expanded; write the full path".to_owned());
        }
        _ => written.to_owned(),
    };
    if written
        .rsplit_once("${")
        .is_some_and(|(_, rest)| !rest.contains('}'))
    {
        return Err("the path has a ${ without its }".to_owned());
    }
    // an empty variable counts as unset; otherwise `${DATA}/store` would lie in the root directory
    let variable = |name: &str| {
        std::env::var(name)
            .ok()
            .filter(|value| !value.is_empty())
            .or_else(|| Some(conf_dir.filter(|_| name == CONF_DIR)?.to_str()?.to_owned()))
            .map(Some)
            .ok_or(())
    };
    match shellexpand::env_with_context(&written, variable) {
        Ok(path) => Ok(PathBuf::from(&*path)),
        Err(error) => Err(format!(
            "the environment variable {} is not set; set it, or write $$ for a dollar sign",
            error.var_name.escape_debug()
        )),
    }
}
