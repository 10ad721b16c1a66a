// SPDX-License-Identifier: Apache-2.0
//! One line of a mosquitto.conf, and a section of such lines. No error quotes a value, since it may be a secret.

use std::fmt::{self, Display};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use corqtt_settings::Address;

#[derive(Clone)]
pub(super) struct Directive {
    pub(super) file: PathBuf,
    pub(super) line: usize,
    pub(super) name: String,
    /// The rest of the line, never empty. In a path or a password, spaces, quotes and `#` are ordinary characters.
    pub(super) value: String,
}

impl Directive {
    /// `text` is trimmed, and is neither empty nor a comment.
    pub(super) fn parse(file: &Path, line: usize, text: &str) -> anyhow::Result<Self> {
        let (name, value) = split_word(text);
        anyhow::ensure!(
            name.starts_with(|c: char| c.is_ascii_lowercase())
                && name.chars().all(is_name_char)
                && !value.is_empty(),
            "{}:{line}: expected a directive in lower case, a space and a value, as in `listener 1883`",
            file.display()
        );
        Ok(Self {
            file: file.to_owned(),
            line,
            name: name.to_owned(),
            value: value.to_owned(),
        })
    }

    /// Of a switch, a number or a choice, mosquitto reads only this much.
    pub(super) fn first_word(&self) -> &str {
        split_word(&self.value).0
    }

    pub(super) fn switch(&self) -> anyhow::Result<bool> {
        match self.first_word() {
            "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(self.error("expected true or false")),
        }
    }

    pub(super) fn number(&self, range: RangeInclusive<i64>) -> anyhow::Result<i64> {
        let number = self.first_word().parse().ok();
        number
            .filter(|number| range.contains(number))
            .ok_or_else(|| match range.into_inner() {
                (min, i64::MAX) => self.error(format!("expected a whole number of {min} or more")),
                (min, max) => self.error(format!("expected a whole number from {min} to {max}")),
            })
    }

    pub(super) fn choice<T: Copy>(&self, choices: &[(&str, T)]) -> anyhow::Result<T> {
        let found = choices.iter().find(|(word, _)| *word == self.first_word());
        found.map(|&(_, meaning)| meaning).ok_or_else(|| {
            let words: Vec<_> = choices.iter().map(|&(word, _)| word).collect();
            self.error(format!("expected one of {}", words.join(", ")))
        })
    }

    pub(super) fn path(&self) -> anyhow::Result<PathBuf> {
        self.absolute(&self.value)
    }

    /// Makes a path of this directive independent of the working directory.
    pub(super) fn absolute(&self, path: &str) -> anyhow::Result<PathBuf> {
        std::path::absolute(path).with_context(|| format!("{self}: expected a path"))
    }

    pub(super) fn error(&self, text: impl Display) -> anyhow::Error {
        anyhow!("{self}: {text}")
    }
}

impl Display for Directive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file.display(), self.line, self.name)
    }
}

/// The directives of one listener, one bridge or the whole broker. Reading a directive removes it.
#[derive(Default)]
pub(super) struct Section(pub(super) Vec<Directive>);

impl Section {
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|each| each.name == name)
    }

    pub(super) fn all(&mut self, name: &str) -> Vec<Directive> {
        self.0.extract_if(.., |each| each.name == name).collect()
    }

    /// For switches, numbers and choices, where a later line overrides an earlier one.
    pub(super) fn last(&mut self, name: &str) -> Option<Directive> {
        self.all(name).pop()
    }

    /// For texts and paths, which mosquitto refuses to read twice.
    pub(super) fn only(&mut self, name: &str) -> anyhow::Result<Option<Directive>> {
        let mut found = self.all(name);
        if let [first, second, ..] = &found[..] {
            return Err(second.error(format!("repeats {first}; remove one of them")));
        }
        Ok(found.pop())
    }

    pub(super) fn switch(&mut self, name: &str) -> anyhow::Result<Option<bool>> {
        self.last(name).map(|found| found.switch()).transpose()
    }

    /// The directive, if it is a switch that is on.
    pub(super) fn enabled(&mut self, name: &str) -> anyhow::Result<Option<Directive>> {
        match self.last(name) {
            Some(found) if found.switch()? => Ok(Some(found)),
            _ => Ok(None),
        }
    }

    pub(super) fn number(
        &mut self,
        name: &str,
        range: RangeInclusive<i64>,
    ) -> anyhow::Result<Option<i64>> {
        self.last(name).map(|found| found.number(range)).transpose()
    }

    pub(super) fn choice<T: Copy>(
        &mut self,
        name: &str,
        choices: &[(&str, T)],
    ) -> anyhow::Result<Option<T>> {
        self.last(name)
            .map(|found| found.choice(choices))
            .transpose()
    }

    pub(super) fn text(&mut self, name: &str) -> anyhow::Result<Option<String>> {
        Ok(self.only(name)?.map(|found| found.value))
    }

    pub(super) fn path(&mut self, name: &str) -> anyhow::Result<Option<PathBuf>> {
        self.only(name)?.map(|found| found.path()).transpose()
    }
}

/// The first word, and the rest.
pub(super) fn split_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once([' ', '\t']).unwrap_or((text, ""));
    (word, rest.trim_ascii_start())
}

/// The words before a comment.
pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split_ascii_whitespace()
        .take_while(|word| !word.starts_with('#'))
}

pub(super) fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-')
}

/// mosquitto writes an IPv6 host without brackets.
pub(super) fn address(host: &str, port: impl Display) -> Option<Address> {
    Address::read(&format!("{host}:{port}")).or_else(|| Address::read(&format!("[{host}]:{port}")))
}
