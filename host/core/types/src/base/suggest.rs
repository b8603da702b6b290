//! "Did you mean" suggestions by edit distance.

/// Returns the first candidate with the smallest edit distance to `word`, if that distance is at
/// most a third of the word's length. An edit inserts, deletes or replaces a character, or swaps
/// two adjacent ones (optimal string alignment).
pub fn closest_match<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word = word.to_lowercase();
    let (distance, found) = known
        .into_iter()
        .map(|candidate| (strsim::osa_distance(&word, candidate), candidate))
        .min_by_key(|(distance, _candidate)| *distance)?;
    (distance <= word.chars().count().div_ceil(3)).then_some(found)
}

#[cfg(test)]
mod tests {
    use super::closest_match;

    #[test]
    fn suggests_only_close_matches() {
        let known = ["namespace", "queue", "priority", "input"];
        assert_eq!(closest_match("prioritty", known), Some("priority"));
        assert_eq!(closest_match("qeueu", known), Some("queue"), "two swaps are two edits");
        assert_eq!(closest_match("Input", known), Some("input"), "case is ignored");
        assert_eq!(closest_match("colour", known), None);
        assert_eq!(closest_match("x", []), None);
    }
}
