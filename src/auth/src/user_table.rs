// SPDX-License-Identifier: Apache-2.0
//! The CSV file of `corqtt ctl users import`: a line that names the columns, then one user on each line.
//!
//! No problem quotes a password.

use std::collections::HashMap;

use corqtt_codec::namespace;
use corqtt_settings::text::{Text, all_lines};
use csv::{ReaderBuilder, StringRecord};

/// The largest file, and so the largest body of the route.
pub const BYTES_MAX: usize = 32 << 20;
const ROWS_MAX: usize = 200_000;
/// The users file has the name as a key, which YAML limits to 1,024 characters.
const NAME_BYTES_MAX: usize = 500;
/// The problems that are spelt out.
const PROBLEMS_MAX: usize = 10;
const COLUMNS: [&str; 7] = [
    "username",
    "password",
    "random_password",
    "password_hash",
    "roles",
    "tenant",
    "allow",
];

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
    pub roles: Vec<String>,
    pub tenant: Option<String>,
    pub allow: Option<bool>,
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
            self.first.push(format!("line {line}: {text}"));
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
pub fn read(bytes: &[u8]) -> Result<Vec<Row>, String> {
    let text = Text::decode(bytes)
        .strict()
        .map_err(|error| error.to_string())?;
    let is_blank = |line: &str| {
        line.chars()
            .all(|c| c.is_whitespace() || ",;\"".contains(c))
    };
    // Excel reads a first line such as `sep=;`, so some programs write it
    let has_cells = |(number, line): &(usize, &str)| {
        !(is_blank(line) || *number == 1 && line.starts_with("sep="))
    };
    let lines = (1..).zip(all_lines(&text)).filter(has_cells);
    let (numbers, lines): (Vec<usize>, Vec<&str>) = lines.take(ROWS_MAX + 2).unzip();
    if lines.len() > ROWS_MAX + 1 {
        return Err(format!("it has more than {ROWS_MAX} users; split it"));
    }
    let heading = lines.first().copied().unwrap_or_default();
    let delimiter = heading.bytes().find(|byte| b",;\t".contains(byte));
    let text = lines.join("\n") + "\n";
    let mut reader = ReaderBuilder::new();
    reader
        .delimiter(delimiter.unwrap_or(b','))
        .has_headers(false)
        .flexible(true);

    let (mut header, mut rows, mut problems) = (None::<Header>, Vec::new(), Problems::default());
    let mut first_lines = HashMap::new();
    for (record, line) in reader
        .from_reader(text.as_bytes())
        .into_records()
        .zip(numbers)
    {
        let record = record.map_err(|error| format!("line {line}: {error}"))?;
        // from here on, records and lines would be out of step
        if record.iter().any(|cell| cell.contains('\n')) {
            problems.add(line, "a quote is not closed within the line");
            break;
        }
        let Some(header) = &header else {
            header = Some(Header::read(record).map_err(|why| format!("line {line}: {why}"))?);
            continue;
        };
        match header.row(line, &record) {
            Ok(row) => match *first_lines.entry(row.name.clone()).or_insert(line) {
                first if first == line => rows.push(row),
                first => problems.add(
                    line,
                    &format!("the user {:?} is in line {first} too", row.name),
                ),
            },
            Err(why) => problems.add(line, &why),
        }
    }
    problems.into_result()?;
    match rows.is_empty() {
        true => Err("it has no users; name the columns in the first line, such as username,roles, and add a line for each user".to_owned()),
        false => Ok(rows),
    }
}

/// A file that [`read`] turns into these rows, each in its own line.
#[must_use]
pub fn write(rows: &[Row]) -> Vec<u8> {
    let (mut writer, mut written) = (csv::Writer::from_writer(Vec::new()), 1);
    let mut add =
        |cells: [&str; COLUMNS.len()]| writer.write_record(cells).expect("a vector takes all");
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
        add([
            &row.name,
            chosen,
            random,
            hash,
            &row.roles.join(" "),
            tenant,
            allow,
        ]);
        written = row.line;
    }
    writer.into_inner().expect("a vector takes all")
}

/// A file of user names and their passwords.
#[must_use]
pub fn write_passwords(users: &[(String, String)]) -> Vec<u8> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    let users = users.iter().map(|(name, password)| [&**name, &**password]);
    for cells in [["username", "password"]].into_iter().chain(users) {
        writer.write_record(cells).expect("a vector takes all");
    }
    writer.into_inner().expect("a vector takes all")
}

struct Header {
    cells: StringRecord,
    /// Where each of [`COLUMNS`] is.
    places: [Option<usize>; COLUMNS.len()],
}

impl Header {
    fn read(cells: StringRecord) -> Result<Self, String> {
        let letters = |text: &str| {
            text.replace(|c: char| c.is_whitespace() || "_-".contains(c), "")
                .to_lowercase()
        };
        let column = |cell: &str| match &*letters(cell) {
            "role" => COLUMNS.iter().position(|known| *known == "roles"),
            name => COLUMNS.iter().position(|known| letters(known) == name),
        };
        // a first line without it may be a user's, with a password
        if !cells.iter().any(|cell| column(cell) == Some(0)) {
            return Err(
                "the first line must name the columns, and one of them username".to_owned(),
            );
        }
        let mut places = [None; COLUMNS.len()];
        for (place, cell) in cells
            .iter()
            .enumerate()
            .filter(|(_, cell)| !cell.trim().is_empty())
        {
            let known = column(cell).ok_or_else(|| {
                format!(
                    "the column {:?} is unknown; remove it, or name it one of {}",
                    format!("{cell:.100}"),
                    COLUMNS.join(", ")
                )
            })?;
            if places[known].replace(place).is_some() {
                return Err(format!("the column {} is there twice", COLUMNS[known]));
            }
        }
        Ok(Self { cells, places })
    }

    fn row(&self, line: usize, record: &StringRecord) -> Result<Row, String> {
        if *record == self.cells {
            return Err("it names the columns again; remove it".to_owned());
        }
        let is_stray = |(place, cell): (usize, &str)| {
            !cell.trim().is_empty() && !self.places.contains(&Some(place))
        };
        if record.iter().enumerate().any(is_stray) {
            return Err(
                "it has a cell without a column; put a cell that has the separator in quotes"
                    .to_owned(),
            );
        }
        let mut cells = [""; COLUMNS.len()];
        for ((cell, place), column) in cells.iter_mut().zip(self.places).zip(COLUMNS) {
            let Some(place) = place else { continue };
            *cell = record
                .get(place)
                .ok_or_else(|| format!("it ends before the column {column}"))?;
            if cell
                .trim()
                .contains(|c: char| c.is_control() || c == '\u{feff}')
            {
                return Err(format!("its {column} has a control character"));
            } else if cell.starts_with(' ') && cell.trim_start().starts_with('"') {
                return Err(format!(
                    "its {column} has a space before its quotes; remove the space"
                ));
            }
        }
        let [name, chosen, random, hash, roles, tenant, allow] = cells;
        let (name, tenant) = (name.trim(), tenant.trim());
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Err(format!(
                "its username must have 1 to {NAME_BYTES_MAX} bytes"
            ));
        } else if is_rounded_number(name) {
            return Err(format!(
                "its username {name} is a number that a spreadsheet has rounded; format that column as text"
            ));
        } else if !tenant.is_empty() && !namespace::is_name(tenant) {
            return Err(format!(
                "its tenant is not valid, since {}",
                namespace::NAME_RULE
            ));
        }
        let roles = roles.split(|c: char| c.is_whitespace() || ",;".contains(c));
        Ok(Row {
            line,
            name: name.to_owned(),
            password: password(chosen, random.trim(), hash.trim())?,
            roles: roles
                .filter(|role| !role.is_empty())
                .map(str::to_owned)
                .collect(),
            tenant: (!tenant.is_empty()).then(|| tenant.to_owned()),
            allow: match &*allow.trim().to_lowercase() {
                "" => None,
                "true" | "yes" | "1" => Some(true),
                "false" | "no" | "0" => Some(false),
                _ => return Err("its allow must be true or false".to_owned()),
            },
        })
    }
}

/// Such as `8.61234E+14`, which was an IMEI.
fn is_rounded_number(name: &str) -> bool {
    name.contains("E+") && name.replace(',', ".").parse::<f64>().is_ok()
}

fn password(chosen: &str, random: &str, hash: &str) -> Result<Option<Password>, &'static str> {
    match (chosen.trim(), random, hash) {
        ("", "", "") => Ok(None),
        (trimmed, "", "") if trimmed != chosen => Err(
            "its password begins or ends with a space; remove the space, or add this user with users add",
        ),
        (_, "", "") => Ok(Some(Password::Chosen(chosen.to_owned()))),
        ("", _, "") => Ok(Some(Password::Random(random.to_owned()))),
        ("", "", _) => Ok(Some(Password::Hash(hash.to_owned()))),
        _ => Err("it has more than one of password, random_password and password_hash"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_rows_keep_their_cells_and_their_lines() {
        let text =
            "\r\nRoles;User name;password;allow;\r\na,b;\"x;\"\"y\";p,w;no;\r\n;;;;\r\n\r\n;007;;;";
        let rows = read(text.as_bytes()).expect("valid");
        let names = Vec::from_iter(
            rows.iter()
                .map(|row| (row.line, &*row.name, row.roles.len())),
        );
        assert_eq!(names, [(3, "x;\"y", 2), (6, "007", 0)]);
        assert!(read(&write(&rows)) == Ok(rows));
    }
}
