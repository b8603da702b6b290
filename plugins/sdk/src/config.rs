//! Parses a policy's configuration: a flat JSON object of unsigned integers, `{"choices": 2}`.
//! [`Config::parse_with_text`] also accepts strings.
//!
//! A full JSON parser would be larger than most policies. Escape sequences are rejected.

use core::ops::RangeInclusive;

use crate::{Fault, invalid};

/// A parsed policy configuration.
#[derive(Debug, Default)]
pub struct Config {
    members: Vec<(String, u64)>,
    texts: Vec<(String, String)>,
}

impl Config {
    /// Parses a configuration, rejecting any key not in `keys`. Empty input is an empty object.
    pub fn parse(bytes: &[u8], keys: &[&str]) -> Result<Self, Fault> {
        Self::parse_with_text(bytes, keys, &[])
    }

    /// Like [`Self::parse`], but the values of `text_keys` are strings.
    pub fn parse_with_text(bytes: &[u8], keys: &[&str], text_keys: &[&str]) -> Result<Self, Fault> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }

        let malformed = || match text_keys {
            [] => invalid("the configuration is not an object of whole numbers"),
            _ => Fault::Invalid(
                [
                    "the configuration is not an object of whole numbers, with a string for: ",
                    &text_keys.join(", "),
                ]
                .concat(),
            ),
        };
        let config = Reader { rest: bytes }.object(text_keys).ok_or_else(malformed)?;

        match config.members.iter().find(|(key, _)| !keys.contains(&key.as_str())) {
            Some((key, _)) => {
                Err(Fault::Invalid(["the configuration has an unknown key: ", key].concat()))
            }
            None => Ok(config),
        }
    }

    /// Returns the string of `key`, if it is present.
    pub fn text(&self, key: &str) -> Option<&str> {
        self.texts.iter().rev().find(|(name, _)| name == key).map(|(_, text)| text.as_str())
    }

    /// Returns the value of `key`, or `default` if absent. Fails unless it is in `range`.
    pub fn in_range(
        &self,
        key: &str,
        default: u32,
        range: RangeInclusive<u32>,
    ) -> Result<u32, Fault> {
        let found = self.members.iter().rev().find(|(name, _)| name == key);
        let number = found.map_or(default.into(), |(_, number)| *number);

        u32::try_from(number).ok().filter(|number| range.contains(number)).ok_or_else(|| {
            let (min, max) = range.into_inner();
            Fault::Invalid(format!("`{key}` is {number}; it must be from {min} to {max}"))
        })
    }

    /// Returns the value of `key`, or `default` if absent. Fails unless it is in `1..=max`.
    pub fn number(&self, key: &str, default: u64, max: u64) -> Result<u64, Fault> {
        // The last duplicate key wins, as in most JSON parsers.
        let found = self.members.iter().rev().find(|(name, _)| name == key);
        let number = found.map_or(default, |(_, number)| *number);
        if (1..=max).contains(&number) {
            Ok(number)
        } else {
            Err(Fault::Invalid(["a number of the configuration is out of range: ", key].concat()))
        }
    }

    /// Like [`Self::number`], for `u32`.
    pub fn small(&self, key: &str, default: u32, max: u32) -> Result<u32, Fault> {
        let number = self.number(key, default.into(), max.into())?;
        Ok(u32::try_from(number).unwrap_or(max))
    }
}

struct Reader<'a> {
    rest: &'a [u8],
}

impl Reader<'_> {
    fn object(mut self, text_keys: &[&str]) -> Option<Config> {
        let mut config = Config::default();
        self.expect(b'{')?;
        if !self.taken(b'}') {
            loop {
                let key = self.string()?;
                self.expect(b':')?;
                if text_keys.contains(&key.as_str()) {
                    config.texts.push((key, self.string()?));
                } else {
                    config.members.push((key, self.number()?));
                }
                if self.taken(b'}') {
                    break;
                }
                self.expect(b',')?;
            }
        }
        self.skip_space();
        self.rest.is_empty().then_some(config)
    }

    fn string(&mut self) -> Option<String> {
        self.expect(b'"')?;
        let end = self.rest.iter().position(|byte| *byte == b'"')?;
        let (text, rest) = self.rest.split_at(end);
        self.rest = &rest[1..];
        if text.iter().any(|byte| *byte == b'\\' || *byte < b' ') {
            return None;
        }
        String::from_utf8(text.to_vec()).ok()
    }

    fn number(&mut self) -> Option<u64> {
        self.skip_space();
        let end = self.rest.iter().position(|byte| !byte.is_ascii_digit())?;
        let (digits, rest) = self.rest.split_at(end);
        self.rest = rest;
        if digits.is_empty() || (digits[0] == b'0' && digits.len() > 1) {
            return None;
        }
        digits.iter().try_fold(0_u64, |number, digit| {
            number.checked_mul(10)?.checked_add(u64::from(digit - b'0'))
        })
    }

    fn expect(&mut self, byte: u8) -> Option<()> {
        self.taken(byte).then_some(())
    }

    fn taken(&mut self, byte: u8) -> bool {
        self.skip_space();
        match self.rest.split_first() {
            Some((first, rest)) if *first == byte => {
                self.rest = rest;
                true
            }
            _ => false,
        }
    }

    fn skip_space(&mut self) {
        while let Some((b' ' | b'\t' | b'\n' | b'\r', rest)) = self.rest.split_first() {
            self.rest = rest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Option<Vec<u64>> {
        let config = Config::parse(text.as_bytes(), &["a", "b"]).ok()?;
        Some(config.members.iter().map(|(_, number)| *number).collect())
    }

    #[test]
    fn flat_objects_of_whole_numbers_are_read() {
        assert_eq!(read(""), Some(vec![]));
        assert_eq!(read(" { } "), Some(vec![]));
        assert_eq!(read("{\"a\":0,\n \"b\" : 18446744073709551615}"), Some(vec![0, u64::MAX]));
    }

    #[test]
    fn malformed_configs_are_rejected() {
        for text in [
            " ",
            "{",
            "[]",
            "{\"a\"}",
            "{\"a\":}",
            "{\"a\":-1}",
            "{\"a\":1.0}",
            "{\"a\":1e3}",
            "{\"a\":01}",
            "{\"a\":18446744073709551616}",
            "{\"a\":1,}",
            "{\"a\":1} x",
            "{a:1}",
            "{\"c\":1}",
            "{\"\\u0061\":1}",
            "{\"a\":\"1\"}",
            "null",
        ] {
            assert_eq!(read(text), None, "{text}");
        }
    }

    #[test]
    fn only_text_keys_take_strings() {
        let parse = |text: &str| Config::parse_with_text(text.as_bytes(), &["n"], &["s"]).ok();
        let config = parse(r#"{"s": "rack", "n": 0}"#).unwrap_or_default();
        assert_eq!(config.text("s"), Some("rack"));
        assert_eq!(config.in_range("n", 5, 0..=9), Ok(0));
        assert_eq!(
            config.in_range("n", 5, 1..=9),
            Err(invalid("`n` is 0; it must be from 1 to 9"))
        );

        for text in [r#"{"s": 1}"#, r#"{"n": "1"}"#, r#"{"t": "a"}"#, r#"{"s": "a}"#] {
            assert!(parse(text).is_none(), "{text}");
        }
    }

    #[test]
    fn numbers_have_defaults_and_bounds() {
        let config = Config::parse(b"{\"a\":7,\"a\":8}", &["a", "b"]);
        let number = |key, default, max| config.as_ref().ok()?.number(key, default, max).ok();
        assert_eq!(number("a", 1, 8), Some(8));
        assert_eq!(number("a", 1, 7), None);
        assert_eq!(number("b", 3, 8), Some(3));
    }
}
