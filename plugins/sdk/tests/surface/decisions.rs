//! The items for routing policies that reject work or read a request's attributes.

use std::fmt::Debug;

use quorate_sdk::Fault;
use quorate_sdk::routing::{
    Decision, Endpoint, Inputs, Observation, Policy, PrefixCache, Rejection, TestPool, Work,
};

type Pool = TestPool<PrefixCache>;

traits! {
    [Clone + Debug + From<Option<&'static Endpoint>>] Decision<'static>;
    [Clone + Debug + Eq] Rejection;
    [Policy] PrefixCache;
}

fields! {
    Observation { status: Option<u16>, retry_after_ms: Option<u32> }
    Rejection { status: u16, message: String, retry_after_ms: Option<u32> }
}

variants! {
    Decision<'static> { Endpoint { 0: &Endpoint }, Wait {}, Reject { 0: Rejection } }
}

functions! {
    fn Decision::reject(u16, &str) -> Decision<'_>;
    fn Decision::retry_after_ms(Decision<'_>, u32) -> Decision<'_>;
    fn Endpoint::is_skipped(&Endpoint) -> bool;
    fn Endpoint::label_has(&Endpoint, &str, &str) -> bool;
    fn Inputs::attributes(Inputs, [&str; 1]) -> Inputs;
    fn Inputs::ignored_keys(Inputs, [&str; 1]) -> Inputs;
    fn Inputs::prefix_fields(Inputs, [&str; 1]) -> Inputs;
    fn Inputs::recorded(Inputs, [&str; 1]) -> Inputs;
    fn Policy::decide(&mut Minimal, &Work, &[Endpoint]) -> Decision<'_>;
    fn Pool::refuse(&mut Pool, &str, u16, Option<u32>) -> ();
    fn Pool::rejection(&mut Pool, Work, &[&str]) -> Option<Rejection>;
    fn PrefixCache::choose_among(&mut PrefixCache, &Work, &[Endpoint]) -> Option<&Endpoint>;
    fn Work::attribute(&Work, &str) -> Option<&str>;
    fn Work::with_attribute(Work, &str, &str) -> Work;
}

/// Implements neither `choose` nor `decide`, because both have defaults.
struct Minimal;

impl Policy for Minimal {
    const NAME: &'static str = "minimal";
    const STATE_SCHEMA: u32 = 7;

    fn open(_config: &[u8]) -> Result<Self, Fault> {
        Ok(Self)
    }
}
