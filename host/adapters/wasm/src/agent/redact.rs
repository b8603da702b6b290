//! Removes the values of secrets from text that an agent has written.

const MARK: &str = "[redacted]";

/// Shorter lines of a multi-line secret, such as `{`, reveal nothing and would match everywhere.
const LINE_BYTES_MIN: usize = 4;

/// Hides a set of secrets.
pub struct Redactor {
    values: Vec<String>,
}

impl Redactor {
    /// Output is logged line by line, so each line of a secret is also hidden by itself.
    pub fn new(secrets: &[String]) -> Self {
        let lines = secrets.iter().flat_map(|secret| secret.lines().map(str::trim));
        let lines = lines.filter(|line| line.len() >= LINE_BYTES_MIN);
        let whole = secrets.iter().map(|secret| secret.trim()).filter(|value| !value.is_empty());
        let mut values: Vec<String> = whole.chain(lines).flat_map(spellings).collect();
        values.sort_unstable();
        values.dedup();
        Self { values }
    }

    /// Returns how many bytes past a cut are needed to recognize a value that spans the cut.
    pub(super) fn lookahead(&self) -> usize {
        self.values.iter().map(String::len).max().unwrap_or(0)
    }

    /// Returns at most `bytes_max` from the start of `text`, without any part of a secret.
    pub fn apply(&self, text: &str, bytes_max: usize) -> String {
        let end = text.floor_char_boundary(bytes_max);
        let searched = &text[..text.floor_char_boundary(end + self.lookahead())];
        let found = self.values.iter().flat_map(|value| searched.match_indices(value.as_str()));
        let mut found: Vec<_> = found.filter(|(start, _value)| *start < end).collect();
        found.sort_unstable();
        let (mut redacted, mut copied) = (String::new(), 0);
        for (start, value) in found {
            if start >= copied {
                redacted.push_str(&text[copied..start]);
                redacted.push_str(MARK);
            }
            copied = copied.max(start + value.len());
        }
        redacted.push_str(&text[copied.min(end)..end]);
        quorate_types::text::clipped(redacted, bytes_max)
    }
}

/// Returns a value as it is, and as error messages quote it: in JSON, Rust and Go, and in Python.
fn spellings(value: &str) -> [String; 4] {
    let escaped = value.replace('\\', r"\\").replace('\t', r"\t");
    [value.to_owned(), escaped.replace('"', r#"\""#), escaped.replace('\'', r"\'"), escaped]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_secret_is_hidden() {
        let secret = r#"pa"ss\w0'rd"#.to_owned();
        let text = format!(r#"{secret:?} 'pa"ss\\w0\'rd'"#);
        assert_eq!(Redactor::new(&[secret]).apply(&text, 99), r#""[redacted]" '[redacted]'"#);
    }

    #[test]
    fn secrets_are_hidden_across_overlaps_lines_and_cuts() {
        let redactor = Redactor::new(&["hunter2", "r2-d2", "{\n  key: é1\n}", ""].map(Into::into));
        for (text, bytes_max, expected) in [
            ("a hunter2 b hunter2", 99, "a [redacted] b [redacted]"),
            ("hunter2-d2!", 99, "[redacted]!"),
            ("{ key: é1", 99, "{ [redacted]"),
            ("password hunter2", 12, "password [re"),
            ("aé", 2, "a"),
        ] {
            assert_eq!(redactor.apply(text, bytes_max), expected);
        }
    }
}
