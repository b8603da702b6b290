//! Hides tokens in messages, which may quote an argument that was given in the wrong place.

/// The starts of API tokens and join tokens.
const PREFIXES: [&str; 2] = ["qtok1-", "qjoin1-"];
/// A shorter text after a prefix is a name or an example.
const SECRET_BYTES_MIN: usize = 16;

/// Replaces the secret part of every token in `text`.
pub fn redact(text: &str) -> String {
    let is_secret = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    PREFIXES.iter().fold(text.to_owned(), |text, prefix| {
        let mut parts = text.split(prefix);
        let mut shown = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let rest = part.trim_start_matches(is_secret);
            let is_token = part.len() - rest.len() >= SECRET_BYTES_MIN;
            shown.extend(if is_token { [*prefix, "[hidden]", rest] } else { [*prefix, "", part] });
        }
        shown
    })
}

#[cfg(test)]
mod tests {
    use super::redact;

    #[test]
    fn tokens_are_hidden_and_other_text_stays() {
        let text = "`qtok1-0123456789abcdef` or qjoin1-g3Rx_W9y-XRlLTli0: no such file";
        assert_eq!(redact(text), "`qtok1-[hidden]` or qjoin1-[hidden]: no such file");
        for plain in ["", "it starts with `qjoin1-`", "qtok1-é"] {
            assert_eq!(redact(plain), plain);
        }
    }
}
