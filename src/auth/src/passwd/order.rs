// SPDX-License-Identifier: Apache-2.0
//! Sorts the entries of a users file by name. Those that its earlier version had keep their order, and are not compared again.

/// The entries' indexes in the order of their names; `None` if a name occurs twice.
///
/// `origins` has each entry's index in the earlier version, and `earlier` is the result for that version.
pub(super) fn by_name<'a>(
    origins: impl Iterator<Item = Option<usize>>,
    earlier: &[usize],
    name_at: impl Fn(usize) -> &'a str,
) -> Option<Vec<usize>> {
    let (mut places, mut new) = (vec![None; earlier.len()], Vec::new());
    for (at, origin) in origins.enumerate() {
        match origin {
            Some(origin) => places[origin] = Some(at),
            None => new.push((name_at(at), at)),
        }
    }
    // names that lie together sort four times as fast as names that lie all over a large file
    let names = String::from_iter(new.iter().map(|(name, _)| *name));
    let mut unused = names.as_str();
    for (name, _) in &mut new {
        (*name, unused) = unused.split_at(name.len());
    }
    new.sort_by_key(|(name, _)| *name);
    if !new.is_sorted_by(|(one, _), (next, _)| one < next) {
        return None;
    }
    let known = Vec::from_iter(earlier.iter().filter_map(|origin| places[*origin]));
    let (mut order, mut known) = (Vec::with_capacity(known.len() + new.len()), &known[..]);
    for (name, at) in new {
        let count = known.binary_search_by_key(&name, |at| name_at(*at)).err()?;
        let (before, behind) = known.split_at(count);
        order.extend(before);
        order.push(at);
        known = behind;
    }
    order.extend(known);
    Some(order)
}

#[cfg(test)]
mod tests {
    use super::by_name;

    #[test]
    fn new_names_join_the_known_ones_unless_they_repeat_a_name() {
        // the earlier version was d, b, x
        let (origins, earlier) = ([None, Some(0), None, Some(1)], [1, 0, 2]);
        let order = |names: [&str; 4]| by_name(origins.into_iter(), &earlier, |at| names[at]);
        assert_eq!(order(["e", "d", "c", "b"]), Some(vec![3, 2, 1, 0]));
        assert_eq!(order(["a", "d", "b", "b"]), None);
        assert_eq!(order(["a", "d", "a", "b"]), None);
    }
}
