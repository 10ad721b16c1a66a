// SPDX-License-Identifier: Apache-2.0
//! Which column holds what, and what its cells may hold.

use std::borrow::Cow;

use corqtt_codec::namespace;
use csv::StringRecord;

use super::spreadsheet::{is_rounded_number, unquoted};
use super::{Password, Row};

pub(super) const COLUMNS: [&str; 7] = [
    "username",
    "password",
    "random_password",
    "password_hash",
    "roles",
    "tenant",
    "allow",
];
/// A column's other name, which counts unless the file has that column too. `user_id` is EMQX's.
const ALIASES: [(&str, &str); 2] = [("username", "user_id"), ("roles", "role")];
/// The users file has the name as a key, which YAML limits to 1,024 characters.
const NAME_BYTES_MAX: usize = 500;
/// Of a column's name in a message.
const SHOWN_CHARS_MAX: usize = 100;

/// How the hashes of crypt, PHC, Django, Werkzeug, LDAP, Spring and PostgreSQL begin, in lower case.
const HASH_PREFIXES: &str = "$1$ $2a$ $2b$ $2x$ $2y$ $5$ $6$ $7$ $y$ $p$ $apr1$ $argon2 $pbkdf2 $scrypt$ \
    argon2$ bcrypt$ bcrypt_sha256$ pbkdf2$ pbkdf2_ pbkdf2: scrypt$ scrypt: scram-sha- \
    {sha {ssha {md5} {crypt} {bcrypt} {argon2} {pbkdf2 {scrypt}";
/// `{MD5}` with its digest in Base64.
const HASH_BYTES_MIN: usize = 29;
/// Of MD5, SHA-1, SHA-256 and SHA-512 in hex.
const DIGEST_LENGTHS: [usize; 4] = [32, 40, 64, 128];

/// The separator with which the first line names the users' column.
pub(super) fn delimiter(heading: &str) -> u8 {
    let names = <[_; 2]>::from(ALIASES[0]).map(letters);
    let fits = |delimiter: &u8| {
        let mut cells = heading.split(char::from(*delimiter));
        cells.any(|cell| names.contains(&letters(cell)))
    };
    b",;\t".iter().copied().find(fits).unwrap_or(b',')
}

/// What counts of a column's name.
fn letters(name: &str) -> String {
    let kept = name
        .chars()
        .filter(|c| !c.is_whitespace() && !"_-\"".contains(*c));
    String::from_iter(kept.take(SHOWN_CHARS_MAX)).to_lowercase()
}

pub(super) struct Header {
    cells: StringRecord,
    /// Where each of [`COLUMNS`] is.
    places: [Option<usize>; COLUMNS.len()],
    /// These two of EMQX cannot be imported, and to ignore them would give a user another login than it had.
    salt: Option<usize>,
    is_superuser: Option<usize>,
    /// The places of all other columns that have a name.
    ignored: Vec<usize>,
}

impl Header {
    pub(super) fn read(cells: StringRecord) -> Result<Self, String> {
        let names = Vec::from_iter(cells.iter().map(letters));
        let find = |column: &str| {
            let wanted = letters(column);
            let mut found = (0..names.len()).filter(|place| names[*place] == wanted);
            match (found.next(), found.next()) {
                (_, Some(_)) => Err(format!("the column {column} is there twice")),
                (place, None) => Ok(place),
            }
        };
        let mut places = [None; COLUMNS.len()];
        for (place, column) in places.iter_mut().zip(COLUMNS) {
            *place = match (find(column)?, ALIASES.iter().find(|it| it.0 == column)) {
                (None, Some((_, alias))) => find(alias)?,
                (found, _) => found,
            };
        }
        // a first line without it may be a user's, with a password
        if places[0].is_none() {
            return Err(
                "the first line must name the columns, and one of them username".to_owned(),
            );
        }
        let (salt, is_superuser) = (find("salt")?, find("is_superuser")?);
        let is_read = |place| places.contains(&place) || [salt, is_superuser].contains(&place);
        let is_ignored = |place: &usize| !names[*place].is_empty() && !is_read(Some(*place));
        let ignored = Vec::from_iter((0..names.len()).filter(is_ignored));
        for &place in &ignored {
            let name = &names[place];
            let absent = COLUMNS.into_iter().zip(places).filter(|it| it.1.is_none());
            let edits = absent.map(|(it, _)| (strsim::osa_distance(name, &letters(it)), it));
            if let Some((_, meant)) = edits.min().filter(|it| it.0 <= name.len() / 3) {
                return Err(format!(
                    "the column {:?} looks like {meant}; name it so, or remove it",
                    shown(&cells[place])
                ));
            }
        }
        Ok(Self {
            cells,
            places,
            salt,
            is_superuser,
            ignored,
        })
    }

    pub(super) fn ignored(&self) -> Vec<String> {
        Vec::from_iter(self.ignored.iter().map(|place| shown(&self.cells[*place])))
    }

    pub(super) fn row(&self, line: usize, record: &StringRecord) -> Result<Row, String> {
        let cells = self.cells_of(record)?;
        let [name, chosen, random, hash, roles, tenant, allow] = cells.each_ref().map(|it| &**it);
        let (name, hash, tenant) = (name.trim(), hash.trim(), tenant.trim());
        let cell = |place: Option<usize>| place.and_then(|it| record.get(it)).unwrap_or("").trim();
        let salt = cell(self.salt);
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Err(format!(
                "its username must have 1 to {NAME_BYTES_MAX} bytes"
            ));
        } else if !tenant.is_empty() && !namespace::is_name(tenant) {
            return Err(format!(
                "its tenant is not valid, since {}",
                namespace::NAME_RULE
            ));
        // EMQX repeats the beginning of a bcrypt hash as its salt
        } else if !(salt.is_empty() || salt.starts_with('$') && hash.starts_with(salt)) {
            return Err("its hash has a separate salt, which the broker cannot check; give the password instead, or remove both columns and use --generate".to_owned());
        } else if truth(cell(self.is_superuser), "is_superuser")? == Some(true) {
            return Err("it is a superuser, and the broker has none; give it a role with the rules that it needs, and remove the column is_superuser".to_owned());
        }
        Ok(Row {
            line,
            name: name.to_owned(),
            password: password(chosen, random.trim(), hash)?,
            roles: roles.to_owned(),
            tenant: (!tenant.is_empty()).then(|| tenant.to_owned()),
            allow: truth(allow, "allow")?,
        })
    }

    /// The text in each of [`COLUMNS`].
    fn cells_of<'a>(
        &self,
        record: &'a StringRecord,
    ) -> Result<[Cow<'a, str>; COLUMNS.len()], String> {
        if *record == self.cells {
            return Err("it names the columns again; remove it".to_owned());
        }
        let is_stray = |(place, cell): (usize, &str)| match self.cells.get(place) {
            // an ignored column may have taken the rest of a password
            None if !self.ignored.is_empty() => true,
            name => !cell.trim().is_empty() && name.is_none_or(|name| name.trim().is_empty()),
        };
        if record.iter().enumerate().any(is_stray) {
            return Err(
                "it has a cell without a column; put a cell that has the separator in quotes"
                    .to_owned(),
            );
        }
        let mut cells = [const { Cow::Borrowed("") }; COLUMNS.len()];
        for ((cell, place), column) in cells.iter_mut().zip(self.places).zip(COLUMNS) {
            let Some(place) = place else { continue };
            let written = record.get(place);
            *cell = unquoted(written.ok_or_else(|| format!("it ends before the column {column}"))?);
            if cell
                .trim()
                .contains(|c: char| c.is_control() || c == '\u{feff}')
            {
                return Err(format!(
                    "its {column} has a line break or another control character"
                ));
            } else if cell.starts_with(' ') && cell.trim_start().starts_with('"') {
                return Err(format!(
                    "its {column} has a space before its quotes; remove the space"
                ));
            } else if is_rounded_number(cell.trim()) {
                return Err(format!(
                    "its {column} is a number that a spreadsheet has rounded; format that column as text, and enter it again"
                ));
            }
        }
        Ok(cells)
    }
}

fn shown(name: &str) -> String {
    format!("{:.SHOWN_CHARS_MAX$}", name.trim())
}

fn truth(cell: &str, column: &str) -> Result<Option<bool>, String> {
    match &*cell.trim().to_lowercase() {
        "" => Ok(None),
        "true" | "yes" | "1" => Ok(Some(true)),
        "false" | "no" | "0" => Ok(Some(false)),
        _ => Err(format!("its {column} must be true or false")),
    }
}

fn password(chosen: &str, random: &str, hash: &str) -> Result<Option<Password>, &'static str> {
    match (chosen.trim(), random, hash) {
        ("", "", "") => Ok(None),
        // hashed again, the hash itself would log in
        (text, "", "") | ("", text, "") if names_its_algorithm(text) => {
            Err("its password is a hash; name that column password_hash")
        }
        (text, "", "") if is_digest(text) => Err(
            "its password looks like a hash; name that column password_hash, or random_password if it has random secrets, such as those of --generate",
        ),
        (trimmed, "", "") if trimmed != chosen => Err(
            "its password begins or ends with a space; remove the space, or add this user with users add",
        ),
        (_, "", "") => Ok(Some(Password::Chosen(chosen.to_owned()))),
        ("", _, "") => Ok(Some(Password::Random(random.to_owned()))),
        ("", "", _) => Ok(Some(Password::Hash(hash.to_owned()))),
        _ => Err("it has more than one of password, random_password and password_hash"),
    }
}

fn names_its_algorithm(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    text.len() >= HASH_BYTES_MIN && HASH_PREFIXES.split(' ').any(|it| text.starts_with(it))
}

fn is_digest(text: &str) -> bool {
    DIGEST_LENGTHS.contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
