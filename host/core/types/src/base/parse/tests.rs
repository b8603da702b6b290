use std::num::NonZeroU32;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::*;
use crate::Time;
use crate::rng::Rng;

const CASES: u64 = 2_000;

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, ParseError>, cause: &str) {
    let message = result.expect_err(cause).to_string();
    assert!(message.contains(cause), "no `{cause}` in: {message}");
}

fn pick<'a>(rng: &mut Rng, choices: &[&'a str]) -> &'a str {
    choices[usize::try_from(rng.below(choices.len() as u64)).expect("an index")]
}

fn padded(rng: &mut Rng, text: &str) -> String {
    let (before, after) = (["", " ", "\t", "\u{feff}"], ["", " ", "\n", "\r\n", "\u{a0}"]);
    format!("{}{text}{}", pick(rng, &before), pick(rng, &after))
}

#[test]
fn durations_accept_ordinary_spellings() {
    for text in ["90", "+90", "90.0", "90s", "90 s", "90S", "1.5m", "1m30s", "1 min 30 secs"] {
        assert_eq!(duration(text, Unit::Seconds), Ok(Duration::from_secs(90)), "{text}");
    }
    for text in ["500", ".5s", "500MS", "500 milliseconds", "500_000us", "500000\u{b5}s"] {
        assert_eq!(millis(text), Ok(500), "{text}");
    }
    assert_eq!(millis("1.333h"), Ok(4_798_800));
    assert_eq!(duration_in("2 days", Unit::Seconds), Ok(172_800));
    assert_eq!(millis(&u64::MAX.to_string()), Ok(u64::MAX));
}

#[test]
fn ambiguous_durations_name_the_cause() {
    for (text, cause) in [
        ("", "empty"),
        ("-1s", "negative"),
        ("1h-5m", "negative"),
        ("s", "a number is expected"),
        ("1.2.3s", "a number is expected"),
        ("1 5s", "two numbers"),
        ("1,5s", "comma"),
        ("1h30", "30, has no unit"),
        ("1M", "minutes or months"),
        ("1m1m", "twice"),
        ("1:30", "a unit is expected"),
        ("3 fortnights", "unit is unknown"),
        ("1500us", "whole number of milliseconds"),
        ("0.1ns", "finer than"),
        ("18446744073709551616", "too large"),
        ("18446744073709551615s 1000ms", "too large"),
        ("9999999999999999999999999999999999999999h", "too large"),
    ] {
        assert_refused(millis(text), cause);
    }
}

#[test]
fn any_spelling_of_a_duration_gives_its_sum() {
    let units: [(u64, &[&str]); 5] = [
        (86_400_000, &["d", "D", " day", " days"]),
        (3_600_000, &["h", "H", "hr", " hours"]),
        (60_000, &["m", "min", " Minutes"]),
        (1_000, &["s", " s", "sec", " SECONDS"]),
        (1, &["ms", " ms", "Ms", " milliseconds"]),
    ];
    for seed in 0..CASES {
        let rng = &mut Rng::new(seed);
        let (mut text, mut sum) = (String::new(), 0);
        for (factor, names) in units {
            if factor == 1 || rng.below(2) == 0 {
                let thousandths = rng.below(500_000) * if factor == 1 { 1_000 } else { 1 };
                let number = format!("{}.{:03}", thousandths / 1_000, thousandths % 1_000);
                text += &format!("{number}{}{}", pick(rng, names), pick(rng, &["", " "]));
                sum += thousandths * factor / 1_000;
            }
        }
        assert_eq!(millis(&padded(rng, &text)), Ok(sum), "seed {seed}: {text}");
    }
}

#[test]
fn sizes_accept_ordinary_spellings_and_name_the_cause_of_others() {
    for (text, bytes) in [("512MiB", 512 << 20), ("10 MB", 10_000_000), ("1.5k", 1_500)] {
        assert_eq!(size(text), Ok(bytes), "{text}");
    }
    assert_eq!((size("7"), size("7 bytes"), size("0.1KiB")), (Ok(7), Ok(7), Ok(102)));
    assert_eq!((size_with_unit("64", 1 << 20), size("1gib")), (Ok(64 << 20), Ok(1 << 30)));
    assert_eq!(size_with_unit("1GB", 1 << 20), Ok(1_000_000_000));
    for (text, cause) in [
        ("16EiB", "too large"),
        ("-1", "negative"),
        ("1.5", "cannot be divided"),
        ("1,024", "comma"),
        ("5 pages", "unit is unknown"),
        ("1GiB 2MiB", "unit is unknown"),
        ("50%", "a unit is expected"),
    ] {
        assert_refused(size(text), cause);
    }
}

#[test]
fn any_size_is_exact_or_too_large() {
    let units = [("B", 1), ("kb", 1_000), ("KiB", 1 << 10), ("Mi", 1 << 20), ("GIB", 1 << 30)];
    for seed in 0..CASES {
        let rng = &mut Rng::new(seed);
        let number = rng.next_u64() >> rng.below(64);
        for (unit, factor) in units {
            let text = format!("{number}{}{unit}", pick(rng, &["", " "]));
            assert_eq!(size(&padded(rng, &text)).ok(), number.checked_mul(factor), "{text}");
        }
    }
}

#[test]
fn every_form_of_a_time_gives_the_same_instant() {
    for seed in 0..CASES {
        let rng = &mut Rng::new(seed);
        let second = 200_000_000 + rng.below(10_000_000_000);
        let expected = Ok(Time(second * 1_000_000));
        for scale in [1, 1_000, 1_000_000, 1_000_000_000] {
            assert_eq!(epoch(second * scale), expected, "{second} times {scale}");
        }
        assert_eq!(time(&format!("{second}.25")), Ok(Time(second * 1_000_000 + 250_000)));
        let instant = jiff::Timestamp::from_second(second.cast_signed()).expect("in range");
        let quarters = i32::try_from(rng.below(96)).expect("small") - 48;
        let offset = jiff::tz::Offset::from_seconds(quarters * 900).expect("in range");
        let local = instant.display_with_offset(offset).to_string();
        for text in [instant.to_string(), local.to_lowercase(), local.replace('T', " ")] {
            assert_eq!(time(&padded(rng, &text)), expected, "{text}");
        }
    }
    assert_eq!(epoch(0), Ok(Time::ZERO));
}

#[test]
fn ambiguous_times_name_the_cause() {
    for (text, cause) in [
        ("2030-01-02T15:04:05", "offset"),
        ("2030-01-02", "offset"),
        ("2030-02-30T00:00:00Z", "not a valid date"),
        ("1969-12-31T00:00:00Z", "before 1970"),
        ("-5", "before 1970"),
        ("1h", "a duration"),
        ("99999999999999999999", "too large"),
    ] {
        assert_refused(time(text), cause);
    }
}

#[test]
fn every_spelling_of_a_url_gives_the_clean_one() {
    for seed in 0..CASES {
        let rng = &mut Rng::new(seed);
        let host = pick(rng, &["127.0.0.1", "localhost", "[::1]", "Node-1.Example", "http"]);
        let port = 444 + rng.below(65_000);
        let scheme = pick(rng, &["", "http://", "HTTP://", "//"]);
        let text = format!("{scheme}{host}:{port}{}", pick(rng, &["", "/", "//"]));
        let is_plain = scheme.contains(':') || !["Node-1.Example", "http"].contains(&host);
        let expected = if is_plain { "http" } else { "https" };
        let clean = format!("{expected}://{}:{port}", host.to_lowercase());
        assert_eq!(base_url(&padded(rng, &text)), Ok(clean), "{text}");
    }
    assert_eq!(base_url(":7400").as_deref(), Ok("http://127.0.0.1:7400"));
    assert_eq!(url("https://a/b").map(String::from).as_deref(), Ok("https://a/b/"));
}

#[test]
fn url_without_a_scheme_is_plain_only_on_loopback() {
    for host in ["LocalHost:1", "127.0.0.1:1", "127.8.9.1", "[::1]:1", "[::ffff:7f00:1]:1"] {
        assert_eq!(base_url(host), Ok(format!("http://{}", host.to_lowercase())));
    }
    for host in ["node-1", "node-1:80", "192.0.2.1:1", "[2001:db8::1]:1", "127.0.0.1.example:1"] {
        assert_eq!(base_url(host), Ok(format!("https://{host}")));
    }
}

#[test]
fn ambiguous_urls_name_the_cause_and_hide_secrets() {
    for (text, cause) in [
        ("", "host is missing"),
        ("/v1", "host is missing"),
        ("7400", "needs a host"),
        ("::1:7400", "brackets"),
        ("http://fe80::1", "brackets"),
        ("http//a:1", "colon"),
        ("tcp://a:1", "http or https"),
        ("a:70000", "port"),
        ("a:1 b:2", "blank"),
        ("a:1/?token=secret", "query"),
        ("ftp://me:secret@a", "http or https"),
    ] {
        assert_refused(url(text), cause);
        assert!(!format!("{:?}", url(text)).contains("secret"));
    }
}

#[test]
fn tokens_are_trimmed_and_never_echoed() {
    for seed in 0..CASES {
        let rng = &mut Rng::new(seed);
        let secret = format!("{:032x}", rng.next_u64());
        assert_eq!(token(&padded(rng, &secret)), Ok(secret.as_str()));
        let broken = format!("{secret}{}x", pick(rng, &["\n", "\r\n", "\0", "\x1b", "\x7f"]));
        assert!(!token(&broken).expect_err("no header").to_string().contains(&secret));
    }
    assert_refused(token("\u{feff}\r\n"), "empty");
}

#[test]
fn text_files_are_decoded() {
    for bytes in [&b"a\n"[..], b"\xef\xbb\xbfa\n", b"\xff\xfea\0\n\0", b"\xfe\xff\0a\0\n"] {
        assert_eq!(text(bytes).as_deref(), Ok("a\n"));
    }
    assert_refused(text(b"a\n\xe9"), "line 2 is not valid UTF-8");
    assert_refused(text(b"\xff\xfe\n\0a"), "line 2 is not valid UTF-16LE; save the file as UTF-8");
}

#[test]
fn arbitrary_input_never_panics_and_errors_stay_on_one_line() {
    let pieces: Vec<&str> = "0|1|9999999999|.|_|-|+| |,|s|ms|M|h|é|\n|\x1b|:|/|[|@|http|KiB|T|Z|`|\
                             \"|expected |struct |unknown field `|`, "
        .split('|')
        .collect();
    for seed in 0..10 * CASES {
        let rng = &mut Rng::new(seed);
        let input: String = (0..rng.below(8)).map(|_| pick(rng, &pieces)).collect();
        let errors = [millis(&input).err(), size(&input).err(), time(&input).err()];
        for error in errors.into_iter().chain([url(&input).err(), token(&input).err()]).flatten() {
            assert!(!error.to_string().contains(char::is_control), "{input:?}: {error}");
        }
        let plain = plain_message(&input);
        assert_eq!(plain_message(&plain), plain, "{input:?}");
    }
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Sample {
    #[serde(deserialize_with = "de::millis")]
    wait_ms: Option<u32>,
    #[serde(deserialize_with = "de::size")]
    bytes: usize,
    #[serde(deserialize_with = "de::time")]
    at: Option<Time>,
    count: Option<NonZeroU32>,
    children: Vec<Sample>,
    mode: Option<Mode>,
    either: Option<Either>,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Mode {
    RoundRobin,
    Fixed { port: u16 },
    Named(String),
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(untagged)]
enum Either {
    Number(u8),
    Flag(bool),
}

fn read<T: DeserializeOwned>(json: &str) -> Result<T, String> {
    T::deserialize(strict(&mut serde_json::Deserializer::from_str(json)))
        .map_err(|error| plain_message(&error.to_string()))
}

#[test]
fn fields_take_numbers_and_strings() {
    let clean = r#"{"wait_ms":1500,"bytes":2048,"at":1893456000000000,"mode":"round-robin"}"#;
    let typed = r#"{"wait_ms":"1.5s","bytes":"2KiB","at":"2030-01-01T00:00:00Z",
                    "mode":"Round_Robin"}"#;
    let sample: Sample = read(clean).expect("valid");
    assert_eq!((sample.wait_ms, sample.bytes), (Some(1_500), 2_048));
    assert_eq!(read(typed), Ok(sample));
    assert_eq!(read(r#"{"wait_ms":null,"at":null}"#), Ok(Sample::default()));
}

#[test]
fn messages_show_no_rust_type() {
    for (json, expected) in [
        ("[1500]", "invalid type: array, expected an object at line 1"),
        (r#"{"children":[[1500]]}"#, "invalid type: array, expected an object"),
        (r#"{"mode":{"fixed":[80]}}"#, "invalid type: array, expected an object"),
        (r#"{"children":{}}"#, "invalid type: object, expected an array"),
        (r#"{"children":["expected u8"]}"#, "string \"expected u8\", expected an object"),
        (r#"{"mode":{"fixed":{"port":-1}}}"#, "expected a whole number from 0 to 65535"),
        (r#"{"mode":"fixed"}"#, "expected an object with that name as its only field at line 1"),
        (r#"{"mode":"named"}"#, "expected an object with that name as its only field at line 1"),
        (r#"{"count":0}"#, "expected a whole number from 1 to 4294967295"),
        (r#"{"mode":"fixd"}"#, "unknown value `fixd`"),
        (r#"{"byte":1}"#, "(did you mean `bytes`?) at line 1"),
        (r#"{"either":"x"}"#, "the value has none of the accepted forms"),
        (r#"{"wait_ms":"50d"}"#, "4320000000 is not from 0 to 4294967295"),
        (r#"{"wait_ms":-1}"#, "cannot be negative"),
        (r#"{"bytes":null}"#, "expected a size such as"),
    ] {
        let message = read::<Sample>(json).expect_err(json);
        assert!(message.contains(expected), "{json}: {message}");
        assert!(
            !["Sample", "Mode", "Either"].iter().any(|name| message.contains(name)),
            "{message}"
        );
        assert_eq!(plain_message(&message), message);
    }
}
