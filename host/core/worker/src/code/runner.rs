//! The request to a runner, and its answer. Both are JSON.

use quorate_types::text::clipped;
use serde::{Deserialize, Serialize};

use super::json::{self, Json};
use super::{Call, CodeError};

const DIGEST_BYTES_MAX: usize = 128;

/// The runner runs the source until it can go no further, sets the clock to the next round's, gives
/// the code that round's results in their order, and so on.
#[derive(Serialize)]
pub(super) struct Request<'a> {
    pub(super) source: &'a str,
    pub(super) tools: &'a [String],
    pub(super) clock_ms: u64,
    pub(super) seed: &'a str,
    pub(super) rounds: Vec<Round<'a>>,
}

#[derive(Serialize)]
pub(super) struct Round<'a> {
    clock_ms: u64,
    results: Vec<CallResult<'a>>,
}

/// The tool and the arguments let the runner check that the code has made the same call again.
#[derive(Serialize)]
struct CallResult<'a> {
    call: u32,
    tool: &'a str,
    arguments: &'a Json,
    keywords: &'a Json,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a String>,
}

impl<'a> Round<'a> {
    pub(super) fn of(clock_ms: u64, calls: &'a [Call]) -> Self {
        let result = |Call { asked, outcome, .. }: &'a Call| CallResult {
            call: asked.call,
            tool: &asked.tool,
            arguments: &asked.arguments,
            keywords: &asked.keywords,
            value: outcome.as_ref().and_then(|outcome| outcome.as_ref().ok()),
            error: outcome.as_ref().and_then(|outcome| outcome.as_ref().err()),
        };
        Self { clock_ms, results: calls.iter().map(result).collect() }
    }
}

/// An honest answer has exactly one of `value`, `error`, `calls` and `mismatch`.
#[derive(Deserialize)]
pub(super) struct Answer {
    /// The digest of the runner's sources and engine.
    pub(super) runner: String,
    #[serde(default)]
    pub(super) printed: String,
    #[serde(default, deserialize_with = "json::present")]
    pub(super) value: Option<Json>,
    pub(super) error: Option<Raised>,
    /// The calls that have no result yet.
    pub(super) calls: Option<Vec<Requested>>,
    /// The way in which a recorded result does not fit the call that the code has made.
    pub(super) mismatch: Option<String>,
}

impl Answer {
    pub(super) fn parse(reply: &[u8]) -> Result<Self, String> {
        let answer: Self = serde_json::from_slice(reply).map_err(|defect| defect.to_string())?;
        Ok(Self { runner: clipped(answer.runner, DIGEST_BYTES_MAX), ..answer })
    }
}

#[derive(Deserialize)]
pub(super) struct Requested {
    pub(super) call: u32,
    pub(super) tool: String,
    pub(super) arguments: Json,
    #[serde(default = "Json::empty_object")]
    pub(super) keywords: Json,
}

#[derive(Deserialize)]
pub(super) struct Raised {
    #[serde(rename = "type")]
    type_name: String,
    message: String,
    line: Option<u32>,
}

impl From<Raised> for CodeError {
    fn from(Raised { type_name, message, line }: Raised) -> Self {
        Self::new(type_name, message, line)
    }
}
