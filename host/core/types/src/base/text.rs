//! Text for messages: truncating and sanitising untrusted input, and formatting error chains.

mod secrets;

use std::borrow::Cow;

pub use self::secrets::redact;

/// Truncates `text` to at most `bytes_max` bytes, at a character boundary.
pub fn clipped(mut text: String, bytes_max: usize) -> String {
    text.truncate(text.floor_char_boundary(bytes_max));
    text
}

/// Replaces control characters, so that the text stays on one line and cannot control a terminal.
pub fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c }).collect()
}

/// Whether `c` can end a line, control a terminal, or reorder or hide the text around it.
pub fn needs_escape(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
        || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Shows every character that [`needs_escape`] as an escape such as `\n` or `\u{1b}`.
pub fn escaped(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return text.into();
    }
    let mut shown = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        if needs_escape(c) {
            shown.extend(c.escape_default());
        } else {
            shown.push(c);
        }
    }
    shown.into()
}

/// Formats an error and its sources on one line: `error: cause: root cause`.
pub fn error_chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

#[cfg(test)]
mod tests {
    use std::num::ParseIntError;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("no port")]
    struct NoPort(#[source] ParseIntError);

    #[test]
    fn error_chain_includes_sources() {
        let cause = "x".parse::<u16>().expect_err("no number");
        assert_eq!(error_chain(&NoPort(cause)), "no port: invalid digit found in string");
    }

    #[test]
    fn truncation_respects_character_boundaries() {
        let cut = |bytes_max| clipped("aéz".to_owned(), bytes_max);
        assert_eq!([0, 1, 2, 3, 4, 9].map(cut), ["", "a", "a", "aé", "aéz", "aéz"]);
    }

    #[test]
    fn escaped_text_is_inert_and_keeps_everything_else() {
        assert_eq!(escaped("é\x1b[2J\r\n\u{202e}"), r"é\u{1b}[2J\r\n\u{202e}");
        for seed in 0..2_000 {
            let mut rng = crate::rng::Rng::new(seed);
            let mut next = || {
                let block = if rng.below(2) == 0 { 0 } else { 0x2000 };
                char::from_u32(block + u32::try_from(rng.below(256)).ok()?)
            };
            let text: String = (0..12).filter_map(|_| next()).collect();
            let shown = escaped(&text);
            assert!(!shown.contains(needs_escape), "{text:?}");
            let mut rest = shown.chars();
            let mut ordinary = text.chars().filter(|c| !needs_escape(*c));
            assert!(ordinary.all(|c| rest.any(|kept| kept == c)), "{text:?}");
        }
    }

    #[test]
    fn printable_replaces_control_characters() {
        assert_eq!(printable("é\x1b[2J\n"), "é\u{fffd}[2J\u{fffd}");
    }
}
