// SPDX-License-Identifier: Apache-2.0
//! `users import`: sends a CSV file of users, with the passwords that it has generated.
//!
//! The passwords are on the disk before the broker hears of them, so that no failure leaves users whose passwords nobody knows.

use std::collections::{BTreeSet, HashSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use corqtt_auth::user_table::{self, Password, Row, Table};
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
    let Table {
        mut rows,
        ignored_columns,
    } = user_table::read(&bytes).map_err(wrong)?;
    if !ignored_columns.is_empty() {
        tell(&format!(
            "warning: ignored the column(s) {ignored_columns:?}"
        ));
    }
    // before the passwords are saved, so that a broker that is down or wants a login leaves no file
    let needs_names = order.generate.is_some() || rows.iter().any(|row| row.password.is_none());
    let present = match needs_names {
        true => user_names(ctl)?,
        false => HashSet::new(),
    };
    let lacks_password = |row: &Row| row.password.is_none() && !present.contains(&row.name);
    let mut generated = Vec::new();
    for row in &mut rows {
        for role in &order.role {
            row.add_role(role);
        }
        if order.generate.is_some() && lacks_password(row) {
            let secret = user_table::new_password();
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
    let added = answer["added"].as_u64().unwrap_or_default() as usize;
    let mut text = format!("added {added} user(s)");
    if added < rows.len() {
        text += &format!("; skipped {} unchanged", rows.len() - added);
    }
    if let Some(path) = &order.generate {
        text += &format!(
            "; {} has {} new password(s)",
            path.display(),
            generated.len()
        );
    }
    match rows.iter().filter(|row| lacks_password(row)).count() {
        0 => {}
        count => text += &format!("; {count} have no password, and need a certificate"),
    }
    warn_of_unknown_tenants(ctl, &rows);
    ctl.changed(&answer, &text)
}

fn user_names(ctl: &Context) -> Result<HashSet<String>> {
    let users = ctl.get("/api/v1/auth/users")?;
    let users = users.as_array().into_iter().flatten();
    let names = users.filter_map(|user| user["username"].as_str());
    Ok(names.map(str::to_owned).collect())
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
