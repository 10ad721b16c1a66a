// SPDX-License-Identifier: Apache-2.0
//! Reads numbers, durations and sizes as Go, Helm and Kubernetes spell them.

use std::time::Duration;

/// The longest text of a duration, and the most digits of one number in it. Both keep `humantime` from overflowing.
const DURATION_CHARS_MAX: usize = 64;
const DURATION_DIGITS_MAX: usize = 10;

/// A whole number: `1000`, `+1000`, `1_000`, `0x3e8`, `1000.0`, or `1e+03` as Helm renders large ones.
pub(super) fn integer(text: &str) -> Option<i128> {
    let (sign, text) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    if let Some(hex) = text.strip_prefix("0x").filter(|hex| !hex.starts_with('+')) {
        return u64::from_str_radix(hex, 16)
            .ok()
            .map(|number| sign * i128::from(number));
    }
    if is_grouped(text) {
        return None;
    }
    let (numerator, denominator) = decimal(text)?;
    let whole = numerator
        .is_multiple_of(denominator)
        .then(|| numerator / denominator)?;
    Some(sign * i128::try_from(whole).ok()?)
}

/// As [`integer`], without negative numbers.
pub(super) fn number(text: &str) -> Option<u64> {
    integer(text)?.try_into().ok()
}

/// Whether `text` may be a number with a thousands separator, such as `100.000`.
fn is_grouped(text: &str) -> bool {
    let last = text
        .rsplit_once(['.', ',', '\'', ' '])
        .map(|(_, last)| last);
    last.is_some_and(|last| last.len() == 3 && last.bytes().all(|b| b.is_ascii_digit()))
}

/// A decimal number with an optional fraction and exponent, exactly, as numerator and denominator.
fn decimal(text: &str) -> Option<(u128, u128)> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = whole.replace('_', "") + fraction;
    if whole.starts_with('_') || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let scale = 10_u128.checked_pow(exponent.parse().ok()?)?;
    let numerator = digits.parse::<u128>().ok()?.checked_mul(scale)?;
    Some((
        numerator,
        10_u128.checked_pow(fraction.len().try_into().ok()?)?,
    ))
}

/// A duration with units, such as `500ms`, `1.5h` or `1m30s`.
pub(super) fn duration(text: &str) -> Option<Duration> {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit() && !c.is_whitespace());
    // `humantime` would read `1 30s` as 130 s
    let is_plain = |number: &str| {
        let number = number.trim();
        number.len() <= DURATION_DIGITS_MAX && !number.contains(char::is_whitespace)
    };
    if text.len() > DURATION_CHARS_MAX || unit(text) == "M" || !numbers.all(is_plain) {
        return None;
    }
    let zero = if text.starts_with('.') { "0" } else { "" };
    humantime::parse_duration(&format!("{zero}{}", text.to_ascii_lowercase())).ok()
}

/// A size in bytes. With a unit above bytes (`1.1Ki`), a fraction of a byte is rounded up, as in Kubernetes.
pub fn bytes(text: &str) -> Option<u64> {
    let unit = unit(text);
    let amount = text[..text.len() - unit.len()].trim_end();
    let each: u128 = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => return number(amount),
        _ if is_ambiguous_size_unit(unit) => return None,
        "ki" | "kib" => 1 << 10,
        "mi" | "mib" => 1 << 20,
        "gi" | "gib" => 1 << 30,
        "ti" | "tib" => 1 << 40,
        "k" | "kb" => 1000,
        "m" | "mb" => 1_000_000,
        "g" | "gb" => 1_000_000_000,
        "t" | "tb" => 1_000_000_000_000,
        _ => return None,
    };
    let (numerator, denominator) = decimal(amount)?;
    numerator
        .checked_mul(each)?
        .div_ceil(denominator)
        .try_into()
        .ok()
}

/// Whether tools disagree on a size unit. Kubernetes does not have these units, or reads `m` as a thousandth; Docker
/// reads them as powers of 1024.
fn is_ambiguous_size_unit(unit: &str) -> bool {
    matches!(unit, "K" | "m" | "g" | "t")
}

/// The unit of a quantity: the letters at the end of `text`.
fn unit(text: &str) -> &str {
    &text[text
        .trim_end_matches(|c: char| c.is_ascii_alphabetic())
        .len()..]
}

/// Why a text that looks like a quantity was not read as one.
pub(super) fn ambiguity(text: &str, is_size: bool) -> Option<&'static str> {
    if !text.starts_with(|c: char| c.is_ascii_digit()) {
        None
    } else if is_grouped(text) || text.contains(',') {
        Some("write the number without a thousands separator or a decimal comma")
    } else if is_size && is_ambiguous_size_unit(unit(text)) {
        Some(
            "this unit is ambiguous: write Ki, Mi or Gi for powers of 1024, and k, M or G for powers of 1000",
        )
    } else if !is_size && unit(text) == "M" {
        Some("the unit M is ambiguous: write m for minutes")
    } else {
        None
    }
}
