//! Renders a request's block ids as the body of a chat request, for a policy to hash.
//!
//! Each id stands for a fixed text. As in a real body, the prompt follows some JSON, so a policy's
//! blocks do not line up with those of the caches.

use quorate_policy::Inputs;
use quorate_types::rng::Rng;

use super::TraceRequest;

/// The bytes per token, which is typical of English text.
pub const TOKEN_BYTES: u32 = 4;

const HEAD: &[u8] = br#"{"model":"trace","messages":[{"role":"user","content":""#;
const TAIL: &[u8] = br#""}]}"#;

/// The length of the prompt in bytes. Only its last block can be partial.
fn prompt_bytes(request: &TraceRequest, block_tokens: u32) -> u64 {
    let blocks = request.blocks.len() as u64;
    let is_consistent = u64::from(request.input_tokens.div_ceil(block_tokens)) == blocks;
    let tokens =
        if is_consistent { request.input_tokens.into() } else { blocks * u64::from(block_tokens) };
    tokens * u64::from(TOKEN_BYTES)
}

/// The length of the whole body.
pub(super) fn size(request: &TraceRequest, block_tokens: u32) -> u64 {
    (HEAD.len() + TAIL.len()) as u64 + prompt_bytes(request, block_tokens)
}

/// The prefix hashes that a policy with these inputs gets.
pub(super) fn prefix(request: &TraceRequest, block_tokens: u32, wanted: &Inputs) -> Vec<u64> {
    let length = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let hashed = u64::from(wanted.prefix_blocks) * u64::from(wanted.block_bytes);
    let block_bytes = length(u64::from(block_tokens) * u64::from(TOKEN_BYTES));

    // The text beyond the hashed part is left out, because it cannot affect the result.
    let end = HEAD.len() + length(prompt_bytes(request, block_tokens).min(hashed));
    let mut body = HEAD.to_vec();
    for id in &request.blocks {
        let block_end = end.min(body.len() + block_bytes);
        let mut text = Rng::new(*id);
        while body.len() < block_end {
            // Eight letters from `a` to `p`.
            let letters = (text.next_u64() & 0x0f0f_0f0f_0f0f_0f0f) + 0x6161_6161_6161_6161;
            body.extend_from_slice(&letters.to_le_bytes());
        }
        body.truncate(block_end);
    }

    body.extend_from_slice(TAIL);
    wanted.prefix_of(&body)
}
