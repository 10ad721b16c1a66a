// SPDX-License-Identifier: Apache-2.0
//! `users import`: sends a CSV file of users, with the passwords that it has generated.
//!
//! The passwords are on the disk before the broker hears of them, so that no failure leaves users whose passwords nobody knows.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use corqtt_auth::passwd::new_secret;
use corqtt_auth::user_table::{self, Password, Row};
use corqtt_settings::side_file::read_bytes;

use super::args::ImportOrder;
use super::context::Context;
use super::exit::{self, Exit, may_be_stored};
use super::output::tell;

const ROUTE: &str = "/api/v1/auth/import";
/// Each tenant that is looked for takes a request.
const CHECKED_TENANTS_MAX: usize = 100;

pub(super) fn run(ctl: &Context, order: &ImportOrder) -> Result<()> {
    let file = order.file.display();
    let bytes = read_bytes(&order.file).with_context(|| format!("cannot read {file}"))?;
    let wrong = |why| Exit::Usage.because(format!("no user was added: {file}: {why}"));
    let mut rows = user_table::read(&bytes).map_err(wrong)?;
    let mut generated = Vec::new();
    for row in &mut rows {
        for role in &order.role {
            if !row.roles.contains(role) {
                row.roles.push(role.clone());
            }
        }
        if order.generate.is_some() && row.password.is_none() {
            let secret = new_secret();
            row.password = Some(Password::Random(secret.clone()));
            generated.push((row.name.clone(), secret));
        }
    }
    let table = user_table::write(&rows);
    if table.len() > user_table::BYTES_MAX {
        return Err(wrong(
            "its users take more than 32 MiB; split it".to_owned(),
        ));
    }
    if let Some(path) = &order.generate {
        // a broker that is down or wants a login leaves no file
        ctl.get_unscoped("/api/v1/auth/source")?;
        save(path, &user_table::write_passwords(&generated))?;
    }
    let answer = ctl
        .post_csv(ROUTE, &table)
        .inspect_err(|error| match &order.generate {
            Some(path) if may_be_stored(error) => tell(&format!(
                "the users may have been added; keep {} if corqtt ctl users lists them",
                path.display()
            )),
            // a file that stays only holds passwords of nobody
            Some(path) => _ = fs::remove_file(path),
            None => {}
        })?;
    let mut text = format!("added {} user(s)", rows.len());
    if let Some(path) = &order.generate {
        text += &format!(
            "; {} has {} new password(s)",
            path.display(),
            generated.len()
        );
    }
    match rows.iter().filter(|row| row.password.is_none()).count() {
        0 => {}
        count => text += &format!("; {count} have no password, and need a certificate"),
    }
    warn_of_unknown_tenants(ctl, &rows);
    ctl.changed(&answer, &text)
}

/// A user may be added before its tenant, so this is no error.
fn warn_of_unknown_tenants(ctl: &Context, rows: &[Row]) {
    let names = BTreeSet::from_iter(rows.iter().filter_map(|row| row.tenant.as_deref()));
    for name in names.into_iter().take(CHECKED_TENANTS_MAX) {
        let found = ctl.get_unscoped(&format!("/api/v1/tenants/{name}"));
        if found.is_err_and(|error| exit::status(&error) == Some(404)) {
            tell(&format!(
                "warning: there is no tenant {name}, so its users are refused until you create it"
            ));
        }
    }
}

/// Never replaces a file, which may hold the only copy of an earlier import's passwords.
fn save(path: &Path, passwords: &[u8]) -> Result<()> {
    let name = path.display();
    let created = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path);
    let mut file = created.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => anyhow!("{name} exists; name a new file for the passwords"),
        _ => anyhow!("cannot create {name}: {error}"),
    })?;
    let written = file.write_all(passwords).and_then(|()| file.sync_all());
    written
        .inspect_err(|_| _ = fs::remove_file(path))
        .with_context(|| format!("cannot write {name}"))
}
