//! Undoes the `Content-Encoding` of a request's body, for a policy. The server gets the original.

use std::io::Read;

use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use quorate_policy::body::BODY_BYTES_MAX;
use quorate_types::routing::Rejection;

/// The coding of a body that is not sent as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Gzip,
    /// HTTP's name for the zlib format (RFC 9110, 8.4.1.2).
    Deflate,
}

/// The reason why a policy cannot see an encoded body.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error(
        "the policy reads the body, but cannot decode the Content-Encoding `{0}`; use gzip, \
         deflate or no encoding"
    )]
    Unsupported(String),
    #[error("the body does not match its Content-Encoding: {0}")]
    Corrupt(String),
    #[error("the policy reads the body, which exceeds {} MiB once decoded", BODY_BYTES_MAX >> 20)]
    TooLarge,
}

impl From<&DecodeError> for Rejection {
    fn from(error: &DecodeError) -> Self {
        let status = match error {
            DecodeError::Unsupported(_) => 415,
            DecodeError::Corrupt(_) => 400,
            DecodeError::TooLarge => 413,
        };
        Self::new(status, &error.to_string(), None)
    }
}

impl Encoding {
    /// The encoding that a request's headers declare, if any.
    pub(crate) fn of(headers: &[(String, String)]) -> Result<Option<Self>, DecodeError> {
        let lists = headers.iter().filter(|(name, _value)| name == "content-encoding");
        let mut codings: Vec<String> = lists
            .flat_map(|(_name, value)| value.split(','))
            .map(|coding| coding.trim().to_ascii_lowercase())
            .collect();
        codings.retain(|coding| !coding.is_empty() && coding != "identity");

        match codings.join(", ").as_str() {
            "" => Ok(None),
            "gzip" | "x-gzip" => Ok(Some(Self::Gzip)),
            "deflate" => Ok(Some(Self::Deflate)),
            other => Err(DecodeError::Unsupported(other.to_owned())),
        }
    }

    /// Decodes a body, and stops at the size that a policy may be shown.
    pub(crate) fn decode(self, body: &[u8]) -> Result<Vec<u8>, DecodeError> {
        match self {
            Self::Gzip => read_within_limit(MultiGzDecoder::new(body)),
            Self::Deflate => read_within_limit(ZlibDecoder::new(body)),
        }
    }
}

fn read_within_limit(decoder: impl Read) -> Result<Vec<u8>, DecodeError> {
    let mut decoded = Vec::new();
    let read = decoder.take(BODY_BYTES_MAX as u64 + 1).read_to_end(&mut decoded);
    read.map_err(|error| DecodeError::Corrupt(error.to_string()))?;

    if decoded.len() > BODY_BYTES_MAX { Err(DecodeError::TooLarge) } else { Ok(decoded) }
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::bufread::{GzEncoder, ZlibEncoder};

    use super::*;

    fn gzip(body: &[u8]) -> Vec<u8> {
        read_within_limit(GzEncoder::new(body, Compression::fast())).unwrap()
    }

    #[test]
    fn one_known_coding_is_accepted_in_any_spelling() {
        let of = |values: &[&str]| {
            let header = |value: &&str| ("content-encoding".to_owned(), (*value).to_owned());
            Encoding::of(&values.iter().map(header).collect::<Vec<_>>())
        };
        let unsupported = |text: &str| Err(DecodeError::Unsupported(text.to_owned()));

        assert_eq!(of(&[]), Ok(None));
        assert_eq!(of(&["Identity", ""]), Ok(None));
        assert_eq!(of(&["identity, GZIP "]), Ok(Some(Encoding::Gzip)));
        assert_eq!(of(&["x-gzip"]), Ok(Some(Encoding::Gzip)));
        assert_eq!(of(&["deflate"]), Ok(Some(Encoding::Deflate)));
        assert_eq!(of(&["br"]), unsupported("br"));
        assert_eq!(of(&["gzip", "gzip"]), unsupported("gzip, gzip"));
    }

    #[test]
    fn only_a_whole_body_is_decoded() {
        let zlib = read_within_limit(ZlibEncoder::new(&b"one two"[..], Compression::fast()));
        let two_members = [gzip(b"one "), gzip(b"two")].concat();

        for (encoding, body) in [(Encoding::Gzip, two_members), (Encoding::Deflate, zlib.unwrap())]
        {
            assert_eq!(encoding.decode(&body).unwrap(), b"one two");
            for broken in [&body[..body.len() - 1], b"one two"] {
                let decoded = encoding.decode(broken);
                assert!(matches!(decoded, Err(DecodeError::Corrupt(_))), "{decoded:?}");
            }
        }
    }

    #[test]
    fn decoded_size_is_limited() {
        let largest = gzip(&vec![b' '; 1 << 20]).repeat(BODY_BYTES_MAX >> 20);
        let size = |body: &[u8]| Encoding::Gzip.decode(body).map(|decoded| decoded.len());

        assert_eq!(size(&largest), Ok(BODY_BYTES_MAX));
        assert_eq!(size(&[largest, gzip(b" ")].concat()), Err(DecodeError::TooLarge));
    }
}
