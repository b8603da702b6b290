//! Removes the values of secrets from the errors, log lines and events of every kind of agent.

use quorate_types::limits::NOTE_BYTES_MAX;
use serde::de::IgnoredAny;
use serde_json::Value;

const MARK: &str = "[redacted]";

/// A secret number of up to this length, such as a port, occurs by chance in ids and times.
const SHORT_NUMBER_DIGITS_MAX: usize = 7;

/// The members of a step's cause that name the exception's class.
const CAUSE_NAMES: [&str; 4] = ["type", "module", "class", "base"];

/// Shorter lines of a multi-line secret, such as `{`, reveal nothing and would match everywhere.
const LINE_BYTES_MIN: usize = 4;

/// A guest cuts its long errors and notes before the host sees them, but none that is shorter.
const CUT_TEXT_BYTES_MIN: usize = NOTE_BYTES_MAX - 3;

/// A shorter start of a secret reveals little, and would end many lines by chance.
const CUT_SECRET_BYTES_MIN: usize = 6;

/// The replacement for a secret.
#[derive(Clone, Copy)]
enum Mark {
    /// [`MARK`].
    Word,
    /// An asterisk for each byte, where the data must not grow.
    Stars,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Document {
    Event,
    Cause,
}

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

    pub(in crate::agent) const fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns an error or a note without secrets, if it had any. The API would refuse a text that
    /// the marks have made longer than `bytes_max`.
    pub(in crate::agent) fn text(&self, data: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
        let text = String::from_utf8_lossy(data);
        let has_secret = self.apply(&text, usize::MAX / 2) != text;
        has_secret.then(|| self.apply(&text, bytes_max).into_bytes())
    }

    /// Returns how many bytes past a cut are needed to recognize a value that spans the cut.
    pub(in crate::agent) fn lookahead(&self) -> usize {
        self.values.iter().map(String::len).max().unwrap_or(0)
    }

    /// Returns at most `bytes_max` from the start of `text`, without any part of a secret.
    pub fn apply(&self, text: &str, bytes_max: usize) -> String {
        let end = text.floor_char_boundary(bytes_max);
        let redacted = self.replace(text, end, Mark::Word);
        quorate_types::text::clipped(self.hide_cuts(redacted, text, Mark::Word), bytes_max)
    }

    /// Hides the start of a secret that a guest has cut off. Such a cut is at the end of a line, or
    /// before a remark in parentheses.
    fn hide_cuts(&self, redacted: String, original: &str, mark: Mark) -> String {
        if original.len() < CUT_TEXT_BYTES_MIN {
            return redacted;
        }

        let ends = redacted.match_indices('\n').chain(redacted.match_indices(" ("));
        let mut ends: Vec<_> = ends.map(|(end, _text)| end).chain([redacted.len()]).collect();
        ends.sort_unstable();

        // A cut may reach back beyond an earlier end.
        let mut cuts = Vec::new();
        let mut checked = usize::MAX;
        for end in ends.into_iter().rev() {
            if end > checked {
                continue;
            }
            let starts = self.values.iter().filter_map(|value| cut_length(&redacted[..end], value));
            let Some(length) = starts.max() else { continue };

            checked = end - length;
            cuts.push(checked..end);
        }

        let mut hidden = String::with_capacity(redacted.len());
        let mut copied = 0;
        for cut in cuts.into_iter().rev() {
            hidden.push_str(&redacted[copied..cut.start]);
            match mark {
                Mark::Word => hidden.push_str(MARK),
                Mark::Stars => hidden.push_str(&"*".repeat(cut.len())),
            }
            copied = cut.end;
        }
        hidden + &redacted[copied..]
    }

    /// Returns an event without secrets, if it had any. JSON stays JSON, and only its strings
    /// change. The result fits into `bytes_max` if the event did.
    pub(in crate::agent) fn event(&self, data: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
        self.document(data, bytes_max, Document::Event)
    }

    /// Like [`Self::event`], for the facts from which a replay makes a copy of a step's exception.
    pub(in crate::agent) fn cause(&self, data: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
        self.document(data, bytes_max, Document::Cause)
    }

    fn document(&self, data: &[u8], bytes_max: usize, kind: Document) -> Option<Vec<u8>> {
        if self.values.is_empty() {
            return None;
        }

        let redacted = match std::str::from_utf8(data) {
            Ok(text) => {
                let is_json = serde_json::from_str::<IgnoredAny>(text).is_ok();
                let with = |mark| {
                    if is_json {
                        self.replace_in_json(text, kind, mark)
                    } else {
                        self.replace(text, text.len(), mark)
                    }
                };
                let marked = with(Mark::Word);
                (if marked.len() <= bytes_max { marked } else { with(Mark::Stars) }).into_bytes()
            }
            // A binary format may have recorded the lengths of its parts.
            Err(_binary) => {
                let mut masked = Vec::with_capacity(data.len());
                for chunk in data.utf8_chunks() {
                    let text = chunk.valid();
                    masked.extend(self.replace(text, text.len(), Mark::Stars).bytes());
                    masked.extend(chunk.invalid());
                }
                masked
            }
        };
        (redacted != data).then_some(redacted)
    }

    /// Rewrites only the strings that have a secret. Parsing the whole document into values would
    /// round its large numbers and reorder its keys.
    fn replace_in_json(&self, json: &str, kind: Document, mark: Mark) -> String {
        let mut redacted = String::with_capacity(json.len());
        let mut rest = json;
        let mut depth = 0;
        let mut member = "";

        while let Some(quote) = rest.find('"') {
            let (between, from_quote) = rest.split_at(quote);
            let (literal, after) = from_quote.split_at(literal_length(from_quote));
            redacted.push_str(between);
            rest = after;

            depth += between.matches(['{', '[']).count();
            depth -= between.matches(['}', ']']).count();
            let is_key = after.trim_start().starts_with(':');
            if is_key && depth == 1 {
                member = literal.trim_matches('"');
            }

            // A replay finds the exception's class and attributes by these names.
            let is_name = (is_key && depth <= 2) || CAUSE_NAMES.contains(&member);
            if kind == Document::Cause && is_name {
                redacted.push_str(literal);
            } else {
                redacted.push_str(&self.replace_in_literal(literal, kind, mark));
            }
        }
        redacted + rest
    }

    fn replace_in_literal(&self, literal: &str, kind: Document, mark: Mark) -> String {
        // Half of a surrogate pair is valid JSON, but no Rust string.
        let Ok(text) = serde_json::from_str::<String>(literal) else {
            let inner = &literal[1..literal.len() - 1];
            return format!("\"{}\"", self.replace(inner, inner.len(), mark));
        };

        let mut redacted = self.replace(&text, text.len(), mark);
        if kind == Document::Cause {
            redacted = self.hide_cuts(redacted, &text, mark);
        }
        if redacted == text { literal.to_owned() } else { Value::String(redacted).to_string() }
    }

    /// Returns `text` up to `end`, with a mark for each secret that starts before `end`.
    fn replace(&self, text: &str, end: usize, mark: Mark) -> String {
        let searched = &text[..text.floor_char_boundary(end + self.lookahead())];
        let found = self.values.iter().flat_map(|value| searched.match_indices(value.as_str()));
        let mut found: Vec<_> =
            found.filter(|(start, value)| *start < end && is_secret(text, *start, value)).collect();
        found.sort_unstable();

        let mut redacted = String::new();
        let mut copied = 0;
        for (start, value) in found {
            let is_separate = start >= copied;
            if is_separate {
                redacted.push_str(&text[copied..start]);
                copied = start;
            }

            let hidden = (start + value.len()).saturating_sub(copied);
            match mark {
                Mark::Word if is_separate => redacted.push_str(MARK),
                Mark::Word => {}
                Mark::Stars => redacted.push_str(&"*".repeat(hidden)),
            }
            copied += hidden;
        }
        redacted + &text[copied.min(end)..end]
    }
}

/// Whether the `value` at `start` is the secret, and not a part of something else.
fn is_secret(text: &str, start: usize, value: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_digit();
    let (before, after) = (&text[..start], &text[start + value.len()..]);
    let is_short_number = value.len() <= SHORT_NUMBER_DIGITS_MAX && value.chars().all(is_digit);
    let is_in_number =
        is_short_number && (before.ends_with(is_digit) || after.starts_with(is_digit));

    // An error is redacted again whenever it is passed on, which must not change it.
    let is_in_mark = MARK.match_indices(value).any(|(offset, _value)| {
        before.ends_with(&MARK[..offset]) && text[start..].starts_with(&MARK[offset..])
    });
    !is_in_number && !is_in_mark
}

/// The length of the longest start of `value` with which `text` ends, if it is worth hiding.
fn cut_length(text: &str, value: &str) -> Option<usize> {
    let mut lengths = (CUT_SECRET_BYTES_MIN..value.len().min(text.len() + 1)).rev();
    lengths.find(|length| value.get(..*length).is_some_and(|start| text.ends_with(start)))
}

/// The length of the JSON string with which `json` starts, including its quotes.
fn literal_length(json: &str) -> usize {
    let mut is_escaped = false;
    for (index, byte) in json.bytes().enumerate().skip(1) {
        if byte == b'"' && !is_escaped {
            return index + 1;
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    json.len()
}

/// Returns a value as it is, and as error messages quote it: in JSON, Rust and Go, in Python, and in
/// Python's JSON, which is ASCII.
fn spellings(value: &str) -> [String; 5] {
    let escaped = value.replace('\\', r"\\").replace('\t', r"\t");
    let quoted = escaped.replace('"', r#"\""#);

    let mut ascii = String::new();
    for unit in quoted.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte) if byte.is_ascii() => ascii.push(char::from(byte)),
            _other => ascii += &format!("\\u{unit:04x}"),
        }
    }
    [value.to_owned(), quoted, ascii, escaped.replace('\'', r"\'"), escaped]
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
    fn events_keep_their_format() {
        let redactor = Redactor::new(&["5432", "sk-é\"1", "true"].map(Into::into));
        let event = |data: &[u8], bytes_max| redactor.event(data, bytes_max);

        for same in [r#"{"order":154321}"#, r#""order 154321""#, "[5432, true]", "order 154321"] {
            assert_eq!(event(same.as_bytes(), 99), None, "{same}");
        }
        for (data, expected) in [
            (r#"{"z": 1.10, "a": "db:5432\\"}"#, r#"{"z": 1.10, "a": "db:[redacted]\\"}"#),
            (r#"{"sk-\u00E9\"1":"\u00e9"}"#, r#"{"[redacted]":"\u00e9"}"#),
            (r#""{\"k\": \"sk-\\u00e9\\\"1\"}""#, r#""{\"k\": \"[redacted]\"}""#),
            (r#""\ud83e 5432""#, r#""\ud83e [redacted]""#),
            ("port 5432", "port [redacted]"),
        ] {
            assert_eq!(event(data.as_bytes(), 99), Some(expected.into()), "{data}");
        }
        assert_eq!(event(b"\xff\x045432", 99), Some(b"\xff\x04****".to_vec()));
        assert_eq!(event(br#""5432""#, 6), Some(br#""****""#.to_vec()));
    }

    #[test]
    fn cause_keeps_its_names() {
        let cause = |it: &str| {
            format!(r#"{{"type":"code","message":"{it}","fields":{{"code":{{"{it}":["{it}"]}}}}}}"#)
        };
        let redacted = Redactor::new(&["code".to_owned()]).cause(cause("code").as_bytes(), 999);
        assert_eq!(redacted, Some(cause(MARK).into_bytes()));
    }

    #[test]
    fn secret_that_a_guest_has_cut_off_is_hidden() {
        let redactor = Redactor::new(&["postgres://ada:hunter2@db/shop".to_owned()]);
        let long = "x".repeat(300);
        let error =
            |cut: &str| format!("{long} {cut}\n  at {cut} (retry it) postgres is down {cut}");
        let cause = |cut: &str| Value::from(error(cut)).to_string();

        let cut = "postgres://ada:hunter2@d";
        assert_eq!(redactor.apply(&error(cut), 999), error(MARK));
        assert_eq!(redactor.cause(cause(cut).as_bytes(), 999), Some(cause(MARK).into_bytes()));

        // Nothing cuts an event or a short error.
        assert_eq!(redactor.event(cause(cut).as_bytes(), 999), None);
        assert_eq!(redactor.apply("cannot reach postgres", 999), "cannot reach postgres");
    }

    #[test]
    fn redacted_text_stays_as_it_is() {
        let redactor = Redactor::new(&["act".to_owned()]);
        assert_eq!(redactor.apply("act [redacted]", 99), "[redacted] [redacted]");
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
