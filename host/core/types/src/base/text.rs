//! Text for people: what others wrote, cut to a bound, and errors with their causes.

/// As much of `text` as fits `bytes_max` bytes, cut at a character's boundary.
pub fn clipped(mut text: String, bytes_max: usize) -> String {
    text.truncate(text.floor_char_boundary(bytes_max));
    text
}

/// The text on one line, whatever a terminal would make of it.
pub fn printable(text: &str) -> String {
    text.chars()
        .map(|one| if one.is_control() { char::REPLACEMENT_CHARACTER } else { one })
        .collect()
}

/// An error with its causes, on one line: `it failed: why: and why that`.
pub fn told(error: &dyn std::error::Error) -> String {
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
    fn an_error_names_its_causes() {
        let cause = "x".parse::<u16>().expect_err("no number");
        assert_eq!(told(&NoPort(cause)), "no port: invalid digit found in string");
    }

    #[test]
    fn a_text_is_cut_between_characters() {
        let cut = |bytes_max| clipped("aéz".to_owned(), bytes_max);
        assert_eq!([0, 1, 2, 3, 4, 9].map(cut), ["", "a", "a", "aé", "aéz", "aéz"]);
    }

    #[test]
    fn a_text_moves_no_cursor() {
        assert_eq!(printable("é\x1b[2J\n"), "é\u{fffd}[2J\u{fffd}");
    }
}
