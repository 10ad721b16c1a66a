// SPDX-License-Identifier: Apache-2.0
//! What a spreadsheet does to the cells of a CSV file.
//!
//! Excel and LibreOffice take `007` for a number even in quotes. The formula `="007"` gives them the text.

use std::borrow::Cow;

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

/// Whether a spreadsheet may take the text for a formula, a number, a date or a truth value, or split it.
pub(super) fn would_change(text: &str) -> bool {
    let text = text.to_lowercase();
    // as in 1e5, 2027-01-09t10:00, 5pm and sept1
    let is_of_value = |word: &str| {
        word.is_empty()
            || ["e", "t", "am", "pm"].contains(&word) && !text.starts_with(word)
            || word.len() >= 3 && MONTHS.iter().any(|month| month.starts_with(word))
    };
    text.starts_with(['=', '+', '-', '@', '\''])
        || text.contains(';')
        || ["true", "false"].contains(&&*text)
        || text.contains(|c: char| c.is_ascii_digit())
            && text.split(|c: char| !c.is_alphabetic()).all(is_of_value)
}

/// The text, or the formula that gives it.
pub(super) fn quoted_if(is_needed: bool, text: &str) -> Cow<'_, str> {
    match is_needed {
        true => format!("=\"{}\"", text.replace('"', "\"\"")).into(),
        false => text.into(),
    }
}

/// The inverse of [`quoted_if`].
pub(super) fn unquoted(cell: &str) -> Cow<'_, str> {
    let text = cell.strip_prefix("=\"").and_then(|it| it.strip_suffix('"'));
    text.map_or_else(|| cell.into(), |text| text.replace("\"\"", "\"").into())
}

/// Such as `8.61234E+14`, which was an IMEI.
pub(super) fn is_rounded_number(cell: &str) -> bool {
    cell.to_uppercase().contains("E+") && cell.replace(',', ".").parse::<f64>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_looks_like_a_value_or_a_formula_would_change() {
        let changed = "007 1e5 1.10 1-2 12:30 5pm 50% (3) MAR-1 1sept True =a +49 -a @a 'a a;=1";
        for text in changed.split(' ') {
            assert!(would_change(text), "{text}");
        }
        for text in "pump-1 t1 e5 jan 00:1b:44 3f2a 1st-floor marker1 a=1 jürgen".split(' ') {
            assert!(!would_change(text), "{text}");
        }
    }
}
