// SPDX-License-Identifier: Apache-2.0
//! The files that an import makes. They are collected first, and then written all or not at all.

use std::fmt::{self, Display};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

pub(super) struct Files {
    directory: PathBuf,
    files: Vec<NewFile>,
}

struct NewFile {
    path: PathBuf,
    text: String,
    mode: u32,
}

impl Files {
    pub(super) fn new(directory: &Path) -> anyhow::Result<Self> {
        Ok(Self {
            directory: std::path::absolute(directory).context("--out")?,
            files: Vec::new(),
        })
    }

    /// Returns the absolute path that the file will have.
    pub(super) fn add(&mut self, name: &str, text: String) -> PathBuf {
        self.add_with_mode(name, text, 0o644)
    }

    pub(super) fn add_secret(&mut self, name: &str, text: String) -> PathBuf {
        self.add_with_mode(name, text, 0o600)
    }

    fn add_with_mode(&mut self, name: &str, text: String, mode: u32) -> PathBuf {
        let path = self.directory.join(name);
        self.files.push(NewFile {
            path: path.clone(),
            text,
            mode,
        });
        path
    }

    pub(super) fn count(&self) -> usize {
        self.files.len()
    }

    pub(super) fn write(&self) -> anyhow::Result<()> {
        for NewFile { path, .. } in &self.files {
            ensure!(
                path.symlink_metadata().is_err(),
                "{} exists, so nothing was written; move it away, or name another --out",
                path.display()
            );
        }
        let failure = || format!("cannot write to --out {}", self.directory.display());
        fs::create_dir_all(&self.directory).with_context(failure)?;
        let mut created = Vec::new();
        let written: io::Result<()> = self.files.iter().try_for_each(|new| {
            let mut file = File::options()
                .write(true)
                .create_new(true)
                .mode(new.mode)
                .open(&new.path)?;
            created.push(&new.path);
            file.write_all(new.text.as_bytes())
        });
        if written.is_err() {
            for path in created {
                let _ = fs::remove_file(path);
            }
        }
        written.with_context(failure)
    }
}

impl Display for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files
            .iter()
            .try_for_each(|file| writeln!(f, "wrote {}", file.path.display()))
    }
}
