//! Text for messages: truncating and sanitising untrusted input, and formatting error chains.

/// Truncates `text` to at most `bytes_max` bytes, at a character boundary.
pub fn clipped(mut text: String, bytes_max: usize) -> String {
    text.truncate(text.floor_char_boundary(bytes_max));
    text
}

/// Replaces control characters, so that the text stays on one line and cannot control a terminal.
pub fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c }).collect()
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
    fn printable_replaces_control_characters() {
        assert_eq!(printable("é\x1b[2J\n"), "é\u{fffd}[2J\u{fffd}");
    }
}
