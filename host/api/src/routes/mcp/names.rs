//! The names of the tools that call one capability.
//!
//! Several hosts refuse a whole list unless every name matches `[A-Za-z0-9_-]{1,64}`. A capability
//! that fits is `call_CAPABILITY`. Any other is `call-READABLE-HASH`, whose different prefix keeps
//! it apart from every name of the first form. A name depends on no other capability, so it stays
//! the same when agents come and go.

use quorate_types::Digest;

/// Followed by any capability as it is, this is callable, whether or not it is listed.
pub(super) const LITERAL_PREFIX: &str = "call_";
pub(super) const HASHED_PREFIX: &str = "call-";
const NAME_BYTES_MAX: usize = 64;
const HASH_DIGITS: usize = 12;

pub(super) fn tool_name(capability: &str) -> String {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    let budget = NAME_BYTES_MAX - LITERAL_PREFIX.len();
    if capability.len() <= budget && capability.chars().all(is_allowed) {
        return format!("{LITERAL_PREFIX}{capability}");
    }
    let readable = capability.chars().map(|c| if is_allowed(c) { c } else { '_' });
    let readable: String = readable.take(budget - 1 - HASH_DIGITS).collect();
    let hash = Digest::of(capability.as_bytes()).to_string();
    format!("{HASHED_PREFIX}{readable}-{hash:.HASH_DIGITS$}")
}

#[cfg(test)]
mod tests {
    use super::tool_name;

    /// Hosts store permissions by tool name, so these must never change.
    #[test]
    fn names_are_stable() {
        assert_eq!(tool_name("email_send-2"), "call_email_send-2");
        assert_eq!(tool_name("email.send"), "call-email_send-baf96db4164b");
        assert_eq!(tool_name(&"x".repeat(59)), format!("call_{}", "x".repeat(59)));
        assert_eq!(tool_name(&"x".repeat(60)).len(), 64);
    }
}
