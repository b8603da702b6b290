//! Hides tokens in messages, which may quote an argument that was given in the wrong place.

/// The starts of API tokens, join tokens and JWTs, whose header is a JSON object in base64.
const PREFIXES: [&str; 3] = ["qtok1-", "qjoin1-", JWT_PREFIX];
const JWT_PREFIX: &str = "eyJ";
/// A shorter text after a prefix is a name or an example.
const SECRET_BYTES_MIN: usize = 16;

/// Replaces the secret part of every token in `text`.
pub fn redact(text: &str) -> String {
    PREFIXES.iter().fold(text.to_owned(), |text, prefix| redact_after(&text, prefix))
}

fn redact_after(mut text: &str, prefix: &str) -> String {
    let is_jwt = prefix == JWT_PREFIX;
    let is_secret = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c) || is_jwt && c == '.';

    let mut shown = String::new();
    while let Some((start, rest)) = text.split_once(prefix) {
        let secret = rest.split(|c| !is_secret(c)).next().unwrap_or_default();
        // Without its dots, the text is some other JSON in base64.
        let is_token =
            secret.len() >= SECRET_BYTES_MIN && (!is_jwt || secret.matches('.').count() >= 2);
        shown.extend([start, prefix, if is_token { "[hidden]" } else { secret }]);
        text = rest.strip_prefix(secret).unwrap_or_default();
    }
    shown + text
}

#[cfg(test)]
mod tests {
    use super::redact;

    #[test]
    fn tokens_are_hidden_and_other_text_stays() {
        let text = "`qtok1-0123456789abcdef` or qjoin1-g3Rx_W9y-XRlLTli0: no such file";
        assert_eq!(redact(text), "`qtok1-[hidden]` or qjoin1-[hidden]: no such file");
        assert_eq!(redact("`eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhIn0.c2ln`"), "`eyJ[hidden]`");
        for plain in ["", "eyJhbGciOiJSUzI1NiJ9", "it starts with `qjoin1-`", "qtok1-é"] {
            assert_eq!(redact(plain), plain);
        }
    }
}
