//! CBOR (RFC 8949) encoding of messages and records. Decoding checks the size first.

use std::convert::Infallible;

use bytes::BytesMut;
use minicbor::data::Type;
use minicbor::encode::Write;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::parse::{NESTING_MAX, plain_message};

/// An error from decoding CBOR.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The input exceeds the caller's limit.
    #[error("CBOR value too large: {got} bytes, limit {limit}")]
    TooLarge {
        /// Bytes given.
        got: usize,
        /// Bytes allowed.
        limit: usize,
    },
    /// The input is not CBOR, or does not match the expected type.
    #[error("malformed CBOR: {0}")]
    Malformed(String),
    /// This many bytes follow the value.
    #[error("{0} trailing bytes after the CBOR value")]
    Trailing(usize),
}

/// Encodes `value`.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(128);
    write(value, Sink::Vec(&mut bytes));
    bytes
}

/// Appends the encoding of `value` to `out`.
pub fn append<T: Serialize>(out: &mut BytesMut, value: &T) {
    write(value, Sink::Buffer(out));
}

/// Returns the encoded length of `value` in bytes, without allocating.
pub fn length<T: Serialize>(value: &T) -> usize {
    let mut length = 0;
    write(value, Sink::Length(&mut length));
    length
}

/// Decodes exactly one value from at most `limit` bytes, never trusting a length beyond the input.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, DecodeError> {
    if bytes.len() > limit {
        return Err(DecodeError::TooLarge { got: bytes.len(), limit });
    }
    let mut rest = bytes;
    let value = decode_first(&mut rest)?;
    if rest.is_empty() { Ok(value) } else { Err(DecodeError::Trailing(rest.len())) }
}

/// Like [`decode`], for a client's input: refuses nesting deeper than [`NESTING_MAX`], and shows
/// no Rust type in errors. Stored and replicated data must always decode alike, and use `decode`.
pub fn decode_input<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, DecodeError> {
    // Each level takes a byte at least.
    if (NESTING_MAX..=limit).contains(&bytes.len()) {
        check_nesting(bytes).map_err(|error| DecodeError::Malformed(error.to_string()))?;
    }
    decode(bytes, limit).map_err(|error| match error {
        DecodeError::Malformed(message) => DecodeError::Malformed(plain_message(&message)),
        DecodeError::TooLarge { .. } | DecodeError::Trailing(_) => error,
    })
}

fn check_nesting(bytes: &[u8]) -> Result<(), minicbor::decode::Error> {
    let mut decoder = minicbor::Decoder::new(bytes);
    // The items left in each open array or map, or `None` if a break ends it.
    let mut open = vec![Some(1_u64)];
    while let Some(left) = open.last_mut() {
        if *left == Some(0) {
            open.pop();
            continue;
        }
        let kind = decoder.datatype()?;
        if kind == Type::Tag {
            decoder.tag()?;
            continue;
        }
        *left = left.map(|items| items - 1);
        if kind == Type::Break && left.is_none() {
            decoder.set_position(decoder.position() + 1);
            open.pop();
        } else if matches!(kind, Type::Array | Type::ArrayIndef) {
            open.push(decoder.array()?);
        } else if matches!(kind, Type::Map | Type::MapIndef) {
            open.push(decoder.map()?.map(|entries| entries.saturating_mul(2)));
        } else {
            decoder.skip()?;
        }
        if open.len() > NESTING_MAX + 1 {
            let cause = format!("maps and arrays are nested deeper than {NESTING_MAX} levels");
            return Err(minicbor::decode::Error::message(cause));
        }
    }
    Ok(())
}

/// Decodes the first value and advances `rest` past it. On error, `rest` is unchanged.
pub fn decode_first<T: DeserializeOwned>(rest: &mut &[u8]) -> Result<T, DecodeError> {
    let mut deserializer = minicbor_serde::Deserializer::new(rest);
    let value = T::deserialize(&mut deserializer)
        .map_err(|error| DecodeError::Malformed(error.to_string()))?;
    let read = deserializer.decoder().position();
    *rest = rest.get(read..).unwrap_or_default();
    Ok(value)
}

fn write<T: Serialize>(value: &T, sink: Sink<'_>) {
    if let Err(error) = value.serialize(&mut minicbor_serde::Serializer::new(sink)) {
        unreachable!("encoding to memory cannot fail: {error}");
    }
}

/// The destination of an encoding. It is one type, because every `Serialize` implementation is
/// compiled once for each type of writer.
enum Sink<'a> {
    Vec(&'a mut Vec<u8>),
    Buffer(&'a mut BytesMut),
    Length(&'a mut usize),
}

impl Write for Sink<'_> {
    type Error = Infallible;

    fn write_all(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        match self {
            Self::Vec(out) => out.extend_from_slice(bytes),
            Self::Buffer(out) => out.extend_from_slice(bytes),
            Self::Length(length) => **length += bytes.len(),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Kind {
        Bare,
        New(u64),
        Pair(i8, String),
        Fields { at: Option<i64>, data: serde_bytes::ByteBuf },
    }

    fn kinds() -> BTreeMap<u32, Vec<Kind>> {
        let some = vec![
            Kind::Bare,
            Kind::New(u64::MAX),
            Kind::Pair(-7, "päir".to_owned()),
            Kind::Fields { at: Some(i64::MIN), data: serde_bytes::ByteBuf::from(vec![0, 255]) },
            Kind::Fields { at: None, data: serde_bytes::ByteBuf::new() },
        ];
        BTreeMap::from([(3, some), (70_000, Vec::new())])
    }

    #[test]
    fn encoding_matches_ciborium() {
        let mut reference = Vec::new();
        ciborium::into_writer(&kinds(), &mut reference).expect("encodes");
        assert_eq!(encode(&kinds()), reference);
        assert_eq!(length(&kinds()), reference.len());
        let read: BTreeMap<u32, Vec<Kind>> = decode(&reference, 1 << 10).expect("decodes");
        assert_eq!(read, kinds());
        let mut appended = BytesMut::from(&b"before"[..]);
        append(&mut appended, &kinds());
        assert_eq!(appended.strip_prefix(b"before"), Some(reference.as_slice()));
    }

    #[test]
    fn truncated_value_is_rejected_at_every_length() {
        let bytes = encode(&kinds());
        for length in 0..bytes.len() {
            let cut = bytes.get(..length).unwrap_or_default();
            let read = decode::<BTreeMap<u32, Vec<Kind>>>(cut, 1 << 10);
            assert!(matches!(read, Err(DecodeError::Malformed(_))), "{length}: {read:?}");
        }
    }

    #[test]
    fn oversized_length_prefix_is_rejected_without_allocating() {
        // An array of 2^60 numbers, and a string of 2^60 bytes.
        for head in [0x9b, 0x7b] {
            let bytes = [&[head][..], &(1_u64 << 60).to_be_bytes(), &[1]].concat();
            assert!(matches!(decode::<Vec<u64>>(&bytes, 64), Err(DecodeError::Malformed(_))));
            assert!(matches!(decode::<String>(&bytes, 64), Err(DecodeError::Malformed(_))));
        }
    }

    #[test]
    fn decode_first_reads_consecutive_values() {
        let bytes = [encode(&1_u8), encode(&"two")].concat();
        let mut rest = bytes.as_slice();
        assert_eq!(decode_first::<u8>(&mut rest).ok(), Some(1));
        assert!(decode_first::<u8>(&mut rest).is_err());
        assert_eq!(decode_first::<String>(&mut rest).ok().as_deref(), Some("two"));
        assert!(rest.is_empty());
    }

    #[test]
    fn deeply_nested_unknown_field_does_not_overflow_the_stack() {
        #[derive(Debug, Deserialize)]
        struct Known {
            known: u8,
        }
        let deep = [&[0x81; 1 << 20][..], &[0]].concat();
        let head = [encode(&"known"), encode(&9_u8), encode(&"new")].concat();
        let bytes = [&[0xa2][..], &head, &deep].concat();
        let read: Known = decode(&bytes, 2 << 20).expect("unknown fields are skipped");
        assert_eq!(read.known, 9);
    }

    #[test]
    fn client_input_has_a_nesting_limit() {
        use serde::de::IgnoredAny;
        // Arrays and maps, with a length and without one, and tagged arrays.
        let forms: [(&[u8], &[u8]); 5] = [
            (&[0x82, 0], &[]),
            (&[0xa1, 0], &[]),
            (&[0x9f], &[0xff]),
            (&[0xbf, 0], &[0xff]),
            (&[0xc6, 0x81], &[]),
        ];
        for (open, close) in forms {
            let read = |levels| {
                let bytes = [open.repeat(levels), vec![0], close.repeat(levels)].concat();
                decode_input::<IgnoredAny>(&bytes, 1 << 20).map_err(|error| error.to_string())
            };
            read(NESTING_MAX).expect("at the limit");
            for levels in [NESTING_MAX + 1, 100_000] {
                assert!(read(levels).is_err_and(|error| error.contains("deeper than 64 levels")));
            }
        }
        let wide: Vec<_> = (0..100).map(|_| kinds()).collect();
        assert_eq!(decode_input(&encode(&wide), 1 << 20).ok(), Some(wide));
    }

    #[test]
    fn oversized_input_and_trailing_bytes_are_rejected() {
        let bytes = encode(&(1_u8, "two"));
        assert_eq!(decode::<(u8, String)>(&bytes, 64).ok(), Some((1, "two".to_owned())));
        assert!(
            decode::<(u8, String)>(&bytes, bytes.len()).is_ok_and(|read| read.0 == 1),
            "at the limit"
        );
        assert!(matches!(
            decode::<(u8, String)>(&bytes, 2),
            Err(DecodeError::TooLarge { got: 6, limit: 2 })
        ));
        let longer = [bytes.as_slice(), &[0]].concat();
        assert!(matches!(decode::<(u8, String)>(&longer, 64), Err(DecodeError::Trailing(1))));
    }
}
