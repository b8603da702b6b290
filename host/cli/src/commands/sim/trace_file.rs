//! Reads a trace of LLM requests, in the format of the Mooncake project's traces.
//!
//! Each line is a JSON object. Blank lines and other fields are ignored.
//!
//! | Field | Meaning |
//! |---|---|
//! | `timestamp` | The arrival in milliseconds, from any origin and in any order |
//! | `input_length`, `output_length` | The tokens of the prompt and of the reply |
//! | `hash_ids` | One integer for each block of the prompt. Equal ids mean equal prefixes. |

use std::path::Path;

use quorate_balancer_sim::trace::TraceRequest;
use quorate_types::parse;
use serde::Deserialize;

use crate::exit::{Exit, fatal};
use crate::input;
use crate::output::{quote, warn};

/// Unix time in milliseconds is below this bound, and in microseconds it is above.
const TIMESTAMP_MAX: f64 = 1e14;

/// The first bytes of compressed files, with the commands that expand them.
const COMPRESSED: [(&[u8], &str); 4] = [
    (b"\xfd7zXZ\0", "xz -dc"),
    (b"\x1f\x8b", "gzip -dc"),
    (b"\x28\xb5\x2f\xfd", "zstd -dc"),
    (b"BZh", "bzip2 -dc"),
];

const FORMAT: &str = r#"write one request per line: {"timestamp": 0, "input_length": 600, "output_length": 20, "hash_ids": [0, 1]}"#;

#[derive(Deserialize)]
struct Line {
    timestamp: f64,
    input_length: u32,
    output_length: u32,
    hash_ids: Vec<u64>,
}

pub(super) fn read(path: &Path, block_tokens: u32) -> anyhow::Result<Vec<TraceRequest>> {
    let bytes = input::bytes(path)?;
    let name = input::name(path);
    if let Some((_magic, expand)) = COMPRESSED.iter().find(|(magic, _)| bytes.starts_with(magic)) {
        let file = if path == Path::new("-") { "FILE".to_owned() } else { quote(path.display()) };
        let next = format!("{expand} {file} | quorate sim policy --trace -");
        return Err(fatal(Exit::Usage, format!("{name} is compressed"), next));
    }

    let invalid =
        |cause| fatal(Exit::Usage, format!("{name} is not a valid trace: {cause}"), FORMAT);
    let trace = parse_trace(&bytes).map_err(invalid)?;

    let is_odd = |it: &&TraceRequest| {
        u64::from(it.input_tokens.div_ceil(block_tokens)) != it.blocks.len() as u64
    };
    let odd = trace.iter().filter(is_odd).count();
    if odd > 0 {
        warn(format!(
            "in {odd} of {} requests, `input_length` does not fit {block_tokens} tokens for each of \
             `hash_ids`, so only the ids count; see --block-tokens",
            trace.len()
        ));
    }
    Ok(trace)
}

fn parse_trace(bytes: &[u8]) -> Result<Vec<TraceRequest>, String> {
    let text = parse::text(bytes).map_err(|error| error.to_string())?;
    if parse::trim(&text).starts_with('[') {
        return Err("it is a JSON array; convert it with: jq -c '.[]'".to_owned());
    }

    let mut trace = Vec::new();
    for (number, line) in (1_u64..).zip(text.lines().map(parse::trim)) {
        if !line.is_empty() {
            trace.push(parse_line(line).map_err(|cause| format!("line {number}: {cause}"))?);
        }
    }

    let start_us = trace.iter().map(|request| request.at_us).min().ok_or("it has no requests")?;
    trace.iter_mut().for_each(|request| request.at_us -= start_us);
    Ok(trace)
}

fn parse_line(text: &str) -> Result<TraceRequest, String> {
    // The parser sees one line, so its own line number would mislead.
    let line: Line = input::parse_json(text.as_bytes()).map_err(|cause| {
        cause.replace(" at line 1 column", " at column").replace(" at line 1", "")
    })?;
    if !(0.0..TIMESTAMP_MAX).contains(&line.timestamp) {
        let timestamp = line.timestamp;
        return Err(format!(
            "`timestamp` is {timestamp}; it must be milliseconds, from 0 to {TIMESTAMP_MAX:e}"
        ));
    }

    let at = std::time::Duration::from_secs_f64(line.timestamp / 1e3);
    Ok(TraceRequest {
        at_us: u64::try_from((at.as_nanos() + 500) / 1_000).unwrap_or(u64::MAX),
        input_tokens: line.input_length,
        output_tokens: line.output_length,
        blocks: line.hash_ids,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str =
        r#"{"timestamp": 1500, "input_length": 600, "output_length": 2, "hash_ids": [7, 8]}"#;

    #[test]
    fn times_count_from_the_earliest_request() {
        let earlier = LINE.replace("1500", "1000.5, \"user\": \"x\"");
        let trace =
            parse_trace(format!("\u{feff}{LINE}\r\n\r\n{earlier}").as_bytes()).expect("valid");

        let request =
            |at_us| TraceRequest { at_us, input_tokens: 600, output_tokens: 2, blocks: vec![7, 8] };
        assert_eq!(trace, [request(499_500), request(0)]);
    }

    #[test]
    fn bad_line_is_named_by_its_number() {
        for (bad, cause) in [
            (LINE.replace("1500", "-1"), "`timestamp` is -1"),
            (LINE.replace("hash_ids", "ids"), "hash_ids"),
            (LINE.replace("[7, 8]", "[7, 8.5]"), "8.5"),
            (LINE.replace('"', "'"), "double quotes"),
            (format!("{LINE}{LINE}"), "column 81"),
            ("[0, 600, 2, [7, 8]]".to_owned(), "object"),
        ] {
            let error = parse_trace(format!("{LINE}\n\n{bad}\n").as_bytes()).expect_err(&bad);
            assert!(error.starts_with("line 3: ") && error.contains(cause), "{error}");
            assert!(!error.contains("line 1"), "{error}");
        }
        assert!(parse_trace(format!("[{LINE}]").as_bytes()).is_err_and(|it| it.contains("array")));
        assert_eq!(parse_trace(b" \n"), Err("it has no requests".to_owned()));
    }
}
