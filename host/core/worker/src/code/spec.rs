//! The arguments of `run_code`.

use quorate_types::text::clipped;
use quorate_types::worker_stream::Language;
use serde::Deserialize;

use super::json;

/// With these limits, the longest name of an entry has less than the journal's 256 bytes.
pub(super) const NAME_BYTES_MAX: usize = 128;
pub(super) const TOOL_BYTES_MAX: usize = 64;
/// More than a model's prompt could describe. Each list of names is searched linearly.
const TOOLS_MAX: usize = 1024;
/// The fields of a request apart from the source, the tools and the rounds.
const REQUEST_OVERHEAD_BYTES: usize = 128;

/// The code to run, and the names of the tools that it may call.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Code {
    /// The language of the source.
    pub language: Language,
    /// The source.
    pub source: String,
    /// The tools.
    pub tools: Vec<String>,
    /// The tools whose calls need an approval.
    pub approve: Vec<String>,
    /// The tools whose steps may run only once.
    pub once: Vec<String>,
}

impl Code {
    /// Finds the handler's mistakes. Those in the source are a result instead.
    pub(super) fn check(&self, name: &str) -> Result<(), String> {
        let quoted = |tool: &String| format!("`{}`", clipped(tool.clone(), TOOL_BYTES_MAX));

        if name.len() > NAME_BYTES_MAX {
            return Err(format!("its name may have {NAME_BYTES_MAX} bytes"));
        }
        if [&self.tools, &self.approve, &self.once].iter().any(|names| names.len() > TOOLS_MAX) {
            return Err(format!("it may have {TOOLS_MAX} tools"));
        }
        if let Some(tool) = self.tools.iter().find(|tool| !is_identifier(tool)) {
            return Err(format!(
                "the name of the tool {} must be an identifier of at most {TOOL_BYTES_MAX} ASCII \
                 letters, digits and underscores",
                quoted(tool)
            ));
        }

        // A misspelt name would let a payment through without its approval.
        for (option, listed) in [("approve", &self.approve), ("once", &self.once)] {
            if let Some(tool) = listed.iter().find(|tool| !self.tools.contains(tool)) {
                return Err(format!("`{option}` has {}, which is not in `tools`", quoted(tool)));
            }
        }
        Ok(())
    }

    /// The size of the first request to the runner, or a little more.
    pub(super) fn request_bytes(&self) -> usize {
        REQUEST_OVERHEAD_BYTES + json::encode(&(&self.source, &self.tools)).len()
    }
}

fn is_identifier(name: &str) -> bool {
    let starts_well = name.starts_with(|first: char| !first.is_ascii_digit());
    let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    starts_well && is_word && name.len() <= TOOL_BYTES_MAX
}
