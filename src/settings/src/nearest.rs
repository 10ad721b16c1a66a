// SPDX-License-Identifier: Apache-2.0
//! Suggests the known name that was probably meant by an unknown one.

use super::table;

/// The known name with the smallest edit distance, and that distance. The first name wins a tie.
pub(crate) fn nearest<'a>(
    written: &str,
    known: impl IntoIterator<Item = &'a str>,
) -> Option<(&'a str, usize)> {
    known
        .into_iter()
        .map(|name| (name, edits(written, name)))
        .min_by_key(|&(_, distance)| distance)
}

/// The largest edit distance at which `written` counts as a typo of a known name.
pub(crate) fn typo_distance_max(written: &str) -> usize {
    (written.chars().count() / 3).max(1)
}

/// The key that was probably meant. Tries a similar name in the same block, the same name in another block, and then a
/// similar full path.
pub(super) fn nearest_key(written: &str) -> Option<&'static str> {
    let (block, name) = split(written);
    let siblings = table::paths().filter(|path| split(path).0 == block);
    if let Some((path, distance)) = siblings
        .map(|path| (path, edits(name, split(path).1)))
        .min_by_key(|&(_, distance)| distance)
        && distance <= (name.len() / 3).max(2)
    {
        return Some(path);
    }
    table::keys().find(|key| split(key).1 == name).or_else(|| {
        let (path, distance) = nearest(written, table::paths())?;
        (distance <= typo_distance_max(written)).then_some(path)
    })
}

/// Splits a dotted path into its block and its last name.
fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('.').unwrap_or(("", path))
}

/// How many characters must be inserted, deleted, replaced or swapped with their neighbour to turn `a` into `b`,
/// ignoring case (optimal string alignment distance).
fn edits(a: &str, b: &str) -> usize {
    // truncate to bound the cost; no known name is that long
    let a: String = a.chars().take(100).collect();
    strsim::osa_distance(&a.to_lowercase(), &b.to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swapped_letters_are_one_edit() {
        assert_eq!(edits("tpc", "tcp"), 1);
        assert_eq!(edits("storage_way", "storage-way"), 1);
        assert_eq!(edits("", "tcp"), 3);
    }

    #[test]
    fn a_mistyped_key_is_looked_for_in_its_block_first() {
        assert_eq!(nearest_key("mqtt.tpc"), Some("mqtt.tcp"));
        assert_eq!(
            nearest_key("mqtt.limits.queue-byte"),
            Some("mqtt.limits.queue-bytes")
        );
        assert_eq!(nearest_key("redis.options.adr"), Some("redis.options.addr"));
        assert_eq!(nearest_key("logs"), Some("log"));
        assert_eq!(nearest_key("mqtt.listener"), Some("mqtt.listeners[]"));
        assert_eq!(nearest_key("bad"), None);
    }

    #[test]
    fn a_key_in_the_wrong_block_is_found_where_it_belongs() {
        assert_eq!(
            nearest_key("mqtt.queue-bytes"),
            Some("mqtt.limits.queue-bytes")
        );
        assert_eq!(
            nearest_key("mqtt.options.receive-maximum"),
            Some("mqtt.options.capabilities.receive-maximum")
        );
    }
}
