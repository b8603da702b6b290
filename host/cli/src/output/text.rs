//! Makes users' text safe to show on a terminal, and to paste into a shell.

use std::borrow::Cow;

pub(crate) use quorate_types::text::escaped as escape;

/// Whether a terminal would act on the character instead of showing it.
fn needs_escape(c: char) -> bool {
    !matches!(c, ' '..='~') && escape(c.encode_utf8(&mut [0; 4])).chars().ne([c])
}

/// Escapes the control characters that JSON allows in strings. The document's value is unchanged.
pub(super) fn escape_json(document: &str) -> Cow<'_, str> {
    // The serializer has escaped everything below a space, except its own line breaks.
    let is_left = |c: char| c > '~' && needs_escape(c);
    if !document.contains(is_left) {
        return document.into();
    }
    let mut escaped = String::with_capacity(document.len());
    for c in document.chars() {
        if is_left(c) {
            let mut units = [0; 2];
            escaped.extend(c.encode_utf16(&mut units).iter().map(|unit| format!("\\u{unit:04x}")));
        } else {
            escaped.push(c);
        }
    }
    escaped.into()
}

/// Quotes a name or a path as one shell word, for a suggested command.
pub(crate) fn quote(word: impl ToString) -> String {
    let word = word.to_string();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:,@%+".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word;
    }
    if !word.contains(needs_escape) {
        return format!("'{}'", word.replace('\'', r"'\''"));
    }
    // Only `$'…'` spells a control character in printable text.
    let spell = |c: char| {
        let text = c.to_string();
        if needs_escape(c) || matches!(c, '\'' | '\\') {
            text.bytes().map(|byte| format!("\\{byte:03o}")).collect()
        } else {
            text
        }
    };
    format!("$'{}'", word.chars().map(spell).collect::<String>())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::strategy::ValueTree as _;
    use proptest::test_runner::TestRunner;

    use super::*;
    use crate::output::Table;

    /// Seeded strings that are dense in control characters and shell syntax.
    fn samples() -> Vec<String> {
        let special =
            "\n\r\t\x07\x08\x1b\x7f\u{85}\u{9b}\u{202e}\u{2066}\u{2028}'\"\\$`!*~#;&|<>() =7";
        let special = prop::sample::select(special.chars().collect::<Vec<_>>());
        let text = prop::collection::vec(prop_oneof![special, any::<char>()], 0..12);
        let mut runner = TestRunner::deterministic();
        let mut next = || text.new_tree(&mut runner).expect("a sample").current();
        (0..2_000).map(|_| next().into_iter().collect()).collect()
    }

    fn is_inert(text: &str) -> bool {
        let is_bidi = |c| matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        !text.contains(|c: char| c.is_control() || is_bidi(c))
    }

    #[test]
    fn table_has_one_inert_line_per_row_and_note() {
        for text in samples() {
            let mut table = Table::fields();
            table.field(&text, &text);
            table.field("state", "queued");
            table.note(text.clone());
            let lines = table.lines();
            assert!(lines.len() == 3 && lines.iter().all(|line| is_inert(line)), "{lines:?}");
        }
    }

    #[test]
    fn escaped_json_is_inert_and_keeps_its_value() {
        for text in samples() {
            let document = serde_json::to_string(&text).expect("a string");
            let escaped = escape_json(&document);
            assert!(is_inert(&escaped), "{escaped:?}");
            assert_eq!(serde_json::from_str::<String>(&escaped).expect("JSON"), text);
        }
    }

    #[test]
    fn shell_reads_each_quoted_word_back() {
        // An argument cannot hold NUL.
        let words: Vec<String> = samples().iter().map(|text| text.replace('\0', "")).collect();
        let quoted: Vec<String> = words.iter().map(quote).collect();
        assert!(quoted.iter().all(|word| is_inert(word) && escape(word) == *word));
        let dir = tempfile::tempdir().expect("temp dir");
        let script = format!("printf '%s\\0' {}", quoted.join(" "));
        std::fs::write(dir.path().join("script"), script).expect("written");
        let mut bash = std::process::Command::new("bash");
        let printed = bash.arg("script").current_dir(dir.path()).env("LC_ALL", "C").output();
        let printed = String::from_utf8(printed.expect("bash runs").stdout).expect("UTF-8");
        assert_eq!(printed.split_terminator('\0').collect::<Vec<_>>(), words);
        assert_eq!(["app/x@1.0", "a b", ""].map(quote), ["app/x@1.0", "'a b'", "''"]);
    }
}
