//! The checked answer of a runner, as the journal stores it and a layer reads it.

use std::fmt;
use std::ops::Not;

use bytes::Bytes;
use quorate_types::limits::REASON_BYTES_MAX;
use quorate_types::text::clipped;
use serde::{Deserialize, Serialize};

use super::Inputs;
use super::json::{self, Json};

const TYPE_BYTES_MAX: usize = 128;

/// The end of the code, or its next round of calls. A listing of the journal shows only the start of a
/// value, so the fields for an operator come first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Verdict {
    /// The calls to make.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<ToolCall>,
    /// The step of the next verdict, unless the code has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The value with which the code has ended.
    #[serde(default, deserialize_with = "json::present", skip_serializing_if = "Option::is_none")]
    pub value: Option<Json>,
    /// The error with which the code has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<CodeError>,
    /// All that the code has printed, once it has ended.
    pub printed: String,
    /// The time that the code saw last, milliseconds since the Unix epoch.
    pub(super) clock_ms: u64,
    /// The seed of the code's random numbers.
    pub(super) seed: String,
    /// The digest of the runner, if one has answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) runner: Option<String>,
}

impl Verdict {
    pub(super) fn new(inputs: &Inputs) -> Self {
        Self { clock_ms: inputs.clock_ms, seed: inputs.seed.clone(), ..Self::default() }
    }

    pub(super) fn of_error(inputs: &Inputs, error: CodeError) -> Self {
        Self { error: Some(error), ..Self::new(inputs) }
    }

    pub(crate) fn encode(&self) -> Bytes {
        json::encode(self)
    }
}

/// The adapters for AI libraries emit the same fields.
#[derive(Serialize)]
#[serde(tag = "type", rename = "approval")]
struct Approval<'a> {
    signal: &'a str,
    call: u32,
    tool: &'a str,
    args: &'a Json,
    keywords: &'a Json,
}

/// A call that the code has made, and the entries by which a layer serves it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ToolCall {
    /// The tool, which is one of those that the handler gave.
    pub tool: String,
    /// An array.
    pub arguments: Json,
    /// An object of Python's keyword arguments.
    pub keywords: Json,
    /// The number of the call.
    pub(super) call: u32,
    /// The step that checks the arguments before anyone is asked to approve them, if there is a signal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<String>,
    /// The signal that has to approve the call, if any. The core delivers it as `true` or `false`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signal: Option<String>,
    /// The step that runs the tool.
    pub step: String,
    /// Whether that step may run only once.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub once: bool,
}

impl ToolCall {
    pub(super) fn argument_bytes(&self) -> usize {
        self.arguments.len() + self.keywords.len()
    }

    pub(super) fn is_check(&self, step: &str) -> bool {
        self.check.as_deref() == Some(step)
    }

    pub(super) fn approval_event(&self) -> Option<Bytes> {
        let Self { tool, arguments, keywords, call, signal, .. } = self;
        let signal = signal.as_deref()?;
        Some(json::encode(&Approval { signal, call: *call, tool, args: arguments, keywords }))
    }
}

/// The error with which code has ended. Its `Display` is a text for the model that wrote the code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CodeError {
    /// The exception's type. `LimitError` stands for a limit, and `RunnerError` for an answer of the
    /// runner that is invalid.
    #[serde(rename = "type")]
    pub type_name: String,
    /// The exception's message.
    pub message: String,
    /// The line of the source, from 1, if it is known.
    pub line: Option<u32>,
}

impl CodeError {
    pub(super) fn new(type_name: String, message: String, line: Option<u32>) -> Self {
        let type_name = clipped(type_name, TYPE_BYTES_MAX);
        let message = clipped(message, REASON_BYTES_MAX);
        Self { type_name, message, line }
    }

    /// An error of the type `LimitError`.
    pub fn limit(message: String) -> Self {
        Self::new("LimitError".to_owned(), message, None)
    }

    pub(super) fn invalid(defect: &str) -> Self {
        let message = format!("the runner's answer is invalid: {defect}");
        Self::new("RunnerError".to_owned(), message, None)
    }
}

impl fmt::Display for CodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = self.line.map(|line| format!(" on line {line}")).unwrap_or_default();
        let separator = if self.message.is_empty() { "" } else { ": " };
        write!(f, "{}{place}{separator}{}", self.type_name, self.message)
    }
}

impl std::error::Error for CodeError {}
