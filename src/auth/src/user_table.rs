// SPDX-License-Identifier: Apache-2.0
//! The CSV file of `corqtt ctl users import`: a line that names the columns, then one user in each row.
//!
//! No problem quotes a password.

mod columns;
mod spreadsheet;

use std::collections::HashMap;
use std::io::Read;

use corqtt_settings::text::{Text, all_lines};
use csv::{ReaderBuilder, StringRecord};

use self::columns::{COLUMNS, Header};

/// The largest file, and so the largest body of the route.
pub const BYTES_MAX: usize = 32 << 20;
pub(crate) const ROWS_MAX: usize = 200_000;
/// Has room for the longest password of MQTT.
const ROW_BYTES_MAX: usize = 128 << 10;
/// The problems that are spelt out.
const PROBLEMS_MAX: usize = 10;

pub struct Table {
    pub rows: Vec<Row>,
    /// The names of the columns that were not read.
    pub ignored_columns: Vec<String>,
}

/// Not `Debug`, because it holds a secret.
#[derive(Clone, PartialEq, Eq)]
pub enum Password {
    /// A person may have chosen it, so it gets a slow hash.
    Chosen(String),
    /// At least 128 random bits.
    Random(String),
    /// As the users file stores it.
    Hash(String),
}

/// One user.
#[derive(Clone, PartialEq, Eq)]
pub struct Row {
    pub line: usize,
    pub name: String,
    pub password: Option<Password>,
    /// Not split yet, since a list can take thirty times the memory of its text.
    roles: String,
    pub tenant: Option<String>,
    pub allow: Option<bool>,
}

impl Row {
    pub(crate) fn roles(&self) -> impl Iterator<Item = &str> {
        let roles = self
            .roles
            .split(|c: char| c.is_whitespace() || ",;".contains(c));
        roles.filter(|role| !role.is_empty())
    }

    pub fn add_role(&mut self, role: &str) {
        if !self.roles().any(|own| own == role) {
            self.roles.extend([" ", role]);
        }
    }
}

/// What is wrong with the rows of a file.
#[derive(Default)]
pub(crate) struct Problems {
    first: Vec<String>,
    count: usize,
}

impl Problems {
    pub(crate) fn add(&mut self, line: usize, text: &str) {
        self.count += 1;
        if self.first.len() < PROBLEMS_MAX {
            self.first.push(format!("line {line}: {text:.1000}"));
        }
    }

    pub(crate) fn into_result(self) -> Result<(), String> {
        let text = self.first.join(". ");
        match self.count - self.first.len() {
            _ if self.count == 0 => Ok(()),
            0 => Err(text),
            more => Err(format!("{text}. {more} more lines are wrong")),
        }
    }
}

/// Reads a file as spreadsheets save it, with commas, semicolons or tabs.
///
/// # Errors
/// The first wrong lines.
pub fn read(bytes: &[u8]) -> Result<Table, String> {
    const NO_USERS: &str = "it has no users; name the columns in the first line, such as username,roles, and add a line for each user";
    let text = plain_lines(bytes)?;
    let mut records = records(&text);
    let (line, cells) = records.next().ok_or(NO_USERS)?;
    let header = cells.and_then(Header::read);
    let header = header.map_err(|why| format!("line {line}: {why}"))?;

    let (mut rows, mut problems, mut first_lines) =
        (Vec::new(), Problems::default(), HashMap::new());
    for (index, (line, cells)) in records.enumerate() {
        if index == ROWS_MAX {
            return Err(format!("it has more than {ROWS_MAX} users; split it"));
        }
        let is_last = cells.is_err();
        match cells.and_then(|cells| header.row(line, &cells)) {
            Ok(row) => match *first_lines.entry(row.name.clone()).or_insert(line) {
                first if first == line => rows.push(row),
                first => problems.add(
                    line,
                    &format!("the user {:?} is in line {first} too", row.name),
                ),
            },
            Err(why) => problems.add(line, &why),
        }
        // where the next row begins is unknown
        if is_last {
            break;
        }
    }
    problems.into_result()?;
    match rows.is_empty() {
        true => Err(NO_USERS.to_owned()),
        false => Ok(Table {
            rows,
            ignored_columns: header.ignored(),
        }),
    }
}

/// The text, in which each line ends with LF.
fn plain_lines(bytes: &[u8]) -> Result<String, String> {
    let text = Text::decode(bytes).strict();
    let text = text.map_err(|error| error.to_string())?;
    let mut plain = String::with_capacity(text.len() + 1);
    for line in all_lines(&text) {
        // Excel reads a first line such as `sep=;`, so some programs write it
        let is_hint = plain.is_empty() && line.starts_with("sep=");
        plain.extend([if is_hint { "" } else { line }, "\n"]);
    }
    Ok(plain)
}

/// The rows that are not blank, each with its first line.
fn records(text: &str) -> impl Iterator<Item = (usize, Result<StringRecord, String>)> {
    let is_blank = |line: &str| {
        line.chars()
            .all(|c| c.is_whitespace() || ",;\"".contains(c))
    };
    let heading = text.lines().find(|line| !is_blank(line));
    let mut reader = ReaderBuilder::new()
        .delimiter(columns::delimiter(heading.unwrap_or_default()))
        .has_headers(false)
        .flexible(true)
        .from_reader(text.as_bytes().take(0));
    std::iter::from_fn(move || {
        loop {
            let (start, mut cells) = (reader.position().clone(), StringRecord::new());
            let rest = text.get(start.byte() as usize..)?;
            let empty_lines = rest.len() - rest.trim_start_matches('\n').len();
            // the reader would hold a row of any length
            let limit = empty_lines + ROW_BYTES_MAX + 1;
            reader.get_mut().set_limit(limit as u64);
            let read = reader.read_record(&mut cells);
            let length = (reader.position().byte() - start.byte()) as usize;
            let written = String::from_utf8_lossy(&rest.as_bytes()[empty_lines..length]);
            // the reader takes a quote that is never closed, and with it the rows below
            let is_quoted =
                |cell: &str| written.contains(&format!("\"{}\"", cell.replace('"', "\"\"")));
            let is_open = |cell: &str| cell.contains('\n') && !is_quoted(cell);
            let cells = match read {
                Ok(false) => return None,
                _ if cells.iter().any(is_open) => Err("a quote is not closed".to_owned()),
                _ if written.len() > ROW_BYTES_MAX => {
                    Err("it is longer than 128 KiB; give each user a line of its own".to_owned())
                }
                Err(error) => Err(error.to_string()),
                Ok(true) if is_blank(&written) => continue,
                Ok(true) => Ok(cells),
            };
            return Some((start.line() as usize + empty_lines, cells));
        }
    })
}

/// A file that [`read`] turns into these rows, each in its own line.
#[must_use]
pub fn write(rows: &[Row]) -> Vec<u8> {
    let (mut writer, mut written) = (csv::Writer::from_writer(Vec::new()), 1);
    let mut add = |cells: [&str; COLUMNS.len()]| {
        let cells = cells.map(|cell| spreadsheet::quoted_if(cell.starts_with("=\""), cell));
        let written = writer.write_record(cells.iter().map(|cell| cell.as_bytes()));
        written.expect("a vector takes all");
    };
    add(COLUMNS);
    for row in rows {
        (written + 1..row.line).for_each(|_| add([""; COLUMNS.len()]));
        let (chosen, random, hash) = match &row.password {
            Some(Password::Chosen(text)) => (&**text, "", ""),
            Some(Password::Random(text)) => ("", &**text, ""),
            Some(Password::Hash(text)) => ("", "", &**text),
            None => ("", "", ""),
        };
        let allow = row
            .allow
            .map_or("", |allow| if allow { "true" } else { "false" });
        let tenant = row.tenant.as_deref().unwrap_or_default();
        add([&row.name, chosen, random, hash, &row.roles, tenant, allow]);
        written = row.line;
    }
    writer.into_inner().expect("a vector takes all")
}

/// A random password that a spreadsheet leaves alone. A few in a million secrets would pass for numbers.
#[must_use]
pub fn new_password() -> String {
    loop {
        let secret = crate::passwd::new_secret();
        if !spreadsheet::would_change(&secret) {
            return secret;
        }
    }
}

/// A file of user names, and their passwords from [`new_password`].
#[must_use]
pub fn write_passwords(users: &[(String, String)]) -> Vec<u8> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    let users = users.iter().map(|(name, password)| (&**name, &**password));
    for (name, password) in [("username", "random_password")].into_iter().chain(users) {
        let name = spreadsheet::quoted_if(spreadsheet::would_change(name), name);
        let written = writer.write_record([&*name, password]);
        written.expect("a vector takes all");
    }
    writer.into_inner().expect("a vector takes all")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_rows_keep_their_cells_and_their_lines() {
        let text = "\r\nRoles;User name;password;allow;Notes, old\r\na,b;\"x;\"\"y\";p,w;no;\"two\r\n\r\n\"\"lines\"\r\n;;;;\r\n\r\n;=\"007\";;;\r\n;=\"=\"\"a\"\"\";;;";
        let table = read(text.as_bytes()).expect("valid");
        let rows = table.rows.iter();
        let names = Vec::from_iter(rows.map(|row| (row.line, &*row.name, row.roles().count())));
        assert_eq!(names, [(3, "x;\"y", 2), (8, "007", 0), (9, "=\"a\"", 0)]);
        assert_eq!(table.ignored_columns, ["Notes, old"]);
        assert!(read(&write(&table.rows)).expect("valid").rows == table.rows);
    }

    #[test]
    fn a_file_may_be_longer_than_a_row_and_so_may_a_gap() {
        let rows = String::from_iter((0..30_000).map(|number| format!("user-{number}\n")));
        let text = format!("username\n{rows}{}last", "\n".repeat(2 * ROW_BYTES_MAX));
        let rows = read(text.as_bytes()).expect("valid").rows;
        assert_eq!(rows.len(), 30_001);
        assert_eq!(rows[30_000].line, 30_002 + 2 * ROW_BYTES_MAX);
    }
}
