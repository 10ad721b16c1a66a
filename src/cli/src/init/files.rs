// SPDX-License-Identifier: Apache-2.0
//! Creates files without overwriting any, and removes them again unless all went well.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};

#[derive(Clone, Copy)]
pub(super) enum Access {
    Private = 0o600,
    Public = 0o644,
}

/// The files and folders that one run has created in a directory.
pub(super) struct NewFiles {
    directory: PathBuf,
    /// Each folder comes before its files.
    created: Vec<PathBuf>,
}

impl NewFiles {
    /// Creates the directory if it is missing.
    pub(super) fn begin(directory: &Path) -> anyhow::Result<Self> {
        let created = Vec::from_iter((!directory.exists()).then(|| directory.to_owned()));
        fs::create_dir_all(directory)
            .with_context(|| format!("cannot create {}", directory.display()))?;
        Ok(Self {
            directory: directory.to_owned(),
            created,
        })
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn create_folder(&mut self, name: impl AsRef<Path>) -> anyhow::Result<()> {
        let path = self.directory.join(name);
        DirBuilder::new()
            .mode(0o755)
            .create(&path)
            .map_err(|error| failure(&path, error))?;
        self.created.push(path);
        Ok(())
    }

    pub(super) fn create(
        &mut self,
        name: impl AsRef<Path>,
        content: impl AsRef<[u8]>,
        access: Access,
    ) -> anyhow::Result<()> {
        let path = self.directory.join(name);
        let mut write = || {
            let mut file = OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(access as u32)
                .open(&path)?;
            self.created.push(path.clone());
            // whatever the umask is
            file.set_permissions(Permissions::from_mode(access as u32))?;
            file.write_all(content.as_ref())
        };
        write().map_err(|error| failure(&path, error))
    }

    /// Makes the files durable.
    pub(super) fn keep(mut self) -> anyhow::Result<()> {
        for path in std::mem::take(&mut self.created) {
            let synced = File::open(&path).and_then(|file| file.sync_all());
            synced.map_err(|error| failure(&path, error))?;
        }
        Ok(())
    }
}

fn failure(path: &Path, error: io::Error) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::AlreadyExists => anyhow!(
            "{} exists, and is not overwritten; move it away, or name another folder",
            path.display()
        ),
        _ => anyhow!("cannot write {}: {error}", path.display()),
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        for path in self.created.iter().rev() {
            // the error that has ended the run is reported instead
            let _ = fs::remove_file(path).or_else(|_| fs::remove_dir(path));
        }
    }
}
