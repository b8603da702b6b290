//! Lists in a session's state, which grow without being written again.
//!
//! A list is stored as its *head*, under its own key, and any number of *segments*. Each is a JSON
//! array, and an ordinary value to the shard, so packs, saves and backups need not know of lists.
//!
//! A segment's key is the list's key, padded with zero bytes to the longest key that a client can
//! write, and then that key's length and the segment's number, in hex. So no client's key can pass
//! for a segment. The number is inverted, so a read finds the latest items first.

use std::ops::RangeInclusive;

use serde_json::value::RawValue;

use crate::session::SESSION_NAME_BYTES_MAX;

const PADDED_BYTES: usize = SESSION_NAME_BYTES_MAX;
const LENGTH_DIGITS: usize = 3;

/// The start of the keys of a list's segments.
pub fn segment_prefix(key: &str) -> String {
    let padding = "\0".repeat(PADDED_BYTES.saturating_sub(key.len()));
    format!("{key}{padding}{:0LENGTH_DIGITS$x}", key.len())
}

/// The key of a list's segment. They are numbered from 1.
pub fn segment_key(key: &str, number: u32) -> String {
    format!("{}{:08x}", segment_prefix(key), !number)
}

/// The key of a list's segment, or for the number 0 that of its head.
pub fn stored_key(key: &str, number: u32) -> String {
    if number == 0 { key.to_owned() } else { segment_key(key, number) }
}

/// A key that follows all segments of a list, and precedes any further value.
pub fn list_end(key: &str) -> String {
    segment_key(key, 0)
}

/// The list among whose segments a page has ended, if it has.
pub fn unfinished_list(cursor: &str) -> Option<&str> {
    parse_segment(cursor).filter(|(_key, number)| *number > 0).map(|(key, _number)| key)
}

/// The stored keys from a value's own to its oldest possible segment. Few other keys lie between.
pub fn key_range(key: &str) -> RangeInclusive<String> {
    key.to_owned()..=list_end(key)
}

/// Whether a stored key is a segment's.
pub const fn is_segment(stored: &str) -> bool {
    stored.len() > PADDED_BYTES
}

/// The list and the number of a segment.
pub fn parse_segment(stored: &str) -> Option<(&str, u32)> {
    let (length, number) = stored.get(PADDED_BYTES..)?.split_at_checked(LENGTH_DIGITS)?;
    let key = stored.get(..usize::from_str_radix(length, 16).ok()?)?;
    Some((key, !u32::from_str_radix(number, 16).ok()?))
}

/// The key that clients know a stored value by.
pub fn owner(stored: &str) -> &str {
    parse_segment(stored).map_or(stored, |(key, _number)| key)
}

/// The inverse of [`stored_key`].
pub fn number(stored: &str) -> u32 {
    parse_segment(stored).map_or(0, |(_key, number)| number)
}

/// The text between the brackets of a JSON array. This does not validate it, so the result is the
/// same in every release, and a state machine may rely on it.
pub fn content(list: &[u8]) -> Option<&[u8]> {
    Some(list.trim_ascii().strip_prefix(b"[")?.strip_suffix(b"]")?.trim_ascii())
}

/// Whether a text is a JSON array. Unlike [`items`], this takes no memory per item.
pub fn is_list(text: &[u8]) -> bool {
    serde_json::from_slice::<&RawValue>(text).is_ok() && content(text).is_some()
}

/// The items of a JSON array, or `None` if the text is anything else.
pub fn items(list: &[u8]) -> Option<Vec<&[u8]>> {
    let items: Vec<&RawValue> = serde_json::from_slice(list).ok()?;
    Some(items.into_iter().map(|item| item.get().as_bytes()).collect())
}

/// A JSON array of these items, or of these [`content`]s.
pub fn join<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut list = vec![b'['];
    for part in parts.into_iter().filter(|part| !part.is_empty()) {
        if list.len() > 1 {
            list.push(b',');
        }
        list.extend_from_slice(part);
    }
    list.push(b']');
    list
}

/// A JSON array of the last `count` items of another.
pub fn last(list: &[u8], count: usize) -> Option<Vec<u8>> {
    let items = items(list)?;
    let skipped = items.len().saturating_sub(count);
    Some(join(items.into_iter().skip(skipped)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_name_their_list_and_sort_latest_first() {
        let longest = "é".repeat(128);
        for key in ["a", "a\0", "history", &longest] {
            let [first, second] = [1, 2].map(|number| segment_key(key, number));
            assert_eq!(parse_segment(&second), Some((key, 2)));
            assert!(is_segment(&first) && !is_segment(key));
            assert!(key < second.as_str() && second < first && key_range(key).contains(&first));
            assert_eq!(owner(key), key);
        }
        assert!(!segment_key("a\0", 1).starts_with(&segment_prefix("a")));
    }

    #[test]
    fn lists_are_joined_and_cut_as_text() {
        let parts = [" [1, \"],\"] ", "[ ]", "[[2]]\n"].map(|it| content(it.as_bytes()).unwrap());
        let list = join(parts);
        assert_eq!(list, br#"[1, "],",[2]]"#);

        assert_eq!(last(&list, 2).unwrap(), br#"["],",[2]]"#);
        assert_eq!(last(&list, 0).unwrap(), b"[]");
        assert_eq!(last(b"[1e999, 0.10]", 9).unwrap(), b"[1e999,0.10]");
        for other in ["", "{}", "\"[]\"", "[1", "[1] [2]", "[x]"] {
            assert_eq!(items(other.as_bytes()), None, "{other}");
            assert!(!is_list(other.as_bytes()) && is_list(&list), "{other}");
        }
    }
}
