// SPDX-License-Identifier: Apache-2.0
//! Lets the broker's user read a users file that root has made.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use nix::unistd::Group;

use super::{behind_links, directory_of};

/// The group of the Debian package's service.
const SERVICE_GROUP: &str = "corqtt";
const READABLE_BY_GROUP: u32 = 0o640;

/// Gives a new file that only root can read to the owner of its directory, or else to the service's group. An existing file
/// stays as it is. Returns what to tell the operator.
pub(crate) fn make_readable(path: &Path, is_new: bool) -> Option<String> {
    let file = fs::metadata(path).ok()?;
    if file.uid() != 0 || file.mode() & 0o044 != 0 {
        return None;
    }
    let directory = fs::metadata(directory_of(&behind_links(path))).ok()?;
    let group = Group::from_name(SERVICE_GROUP).ok().flatten();
    let name = path.display();
    let shared: io::Result<String> = match &group {
        _ if is_new && directory.uid() != 0 => {
            chown(path, Some(directory.uid()), Some(directory.gid()))
                .map(|()| format!("{name} belongs to the owner of its directory"))
        }
        Some(group) if is_new => chown(path, None, Some(group.gid.as_raw()))
            .and_then(|()| fs::set_permissions(path, Permissions::from_mode(READABLE_BY_GROUP)))
            .map(|()| format!("the group {SERVICE_GROUP} can read {name}")),
        None if !is_new => return None,
        _ => Err(io::ErrorKind::PermissionDenied.into()),
    };
    Some(shared.unwrap_or_else(|_| {
        let group = group.map_or("GROUP", |_| SERVICE_GROUP);
        format!("only root can read {name}; for a broker that runs as another user: chgrp {group} {name} && chmod 640 {name}")
    }))
}
