//! The error mode that a balancer has unless an operator names one.
//!
//! A balancer that can exclude agents or reject requests must not be replaced by a fallback that
//! does neither. Its interface shows only whether it could. So a balancer that could, but only
//! weighs load, declares that with an empty custom section named `quorate:weighs-load-only`.

use quorate_types::policy_slot::OnError;
use wasmparser::{Parser, Payload};

use super::abi::can_decline;
use crate::builtin;
use crate::inspect::ComponentInfo;

const SECTION: &str = "quorate:weighs-load-only";
const BALANCING: &str = "quorate:balancer/balancing@";

/// Returns the default mode of a component, without compiling it.
pub fn default_on_error(component: &[u8]) -> OnError {
    let could_decline = ComponentInfo::read(component).is_ok_and(|info| {
        info.exports.iter().any(|name| name.starts_with(BALANCING)) && can_decline(&info)
    });
    // All built-in balancers only weigh load.
    let is_builtin = || builtin::all().iter().any(|builtin| builtin.bytes == component);

    if could_decline && !is_builtin() && !is_declared(component) {
        OnError::Reject
    } else {
        OnError::Fallback
    }
}

/// Appends the declaration that a balancer only weighs load.
pub fn declare_load_only(component: &mut Vec<u8>) {
    let length = u8::try_from(SECTION.len()).unwrap_or(u8::MAX);
    assert!(length < 0x7f, "each length is one byte of LEB128");

    component.extend([0, length + 1, length]);
    component.extend(SECTION.as_bytes());
}

fn is_declared(component: &[u8]) -> bool {
    let mut payloads = Parser::new(0).parse_all(component).map_while(Result::ok);
    payloads.any(|payload| matches!(payload, Payload::CustomSection(it) if it.name() == SECTION))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin::testing::BY_MODEL;

    #[test]
    fn balancer_fails_closed_unless_it_only_weighs_load() {
        assert_eq!(default_on_error(BY_MODEL), OnError::Reject);

        let mut declared = BY_MODEL.to_vec();
        declare_load_only(&mut declared);
        assert!(ComponentInfo::read(&declared).is_ok());
        assert_eq!(default_on_error(&declared), OnError::Fallback);

        for builtin in builtin::all() {
            assert_eq!(default_on_error(builtin.bytes), OnError::Fallback, "{}", builtin.name);
        }
    }
}
