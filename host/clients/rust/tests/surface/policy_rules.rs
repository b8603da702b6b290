//! The items for the rules of balancers, streamed request bodies, and tokens that may only call.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::str::FromStr;
use std::time::Duration;

use quorate_client::{Client, ClientError, PolicyOptions, PolicySource};
use quorate_types::RequestError;
use quorate_types::access::TokenDetail;
use quorate_types::http::Issued;
use quorate_types::member::Labels;
use quorate_types::policy_rules::{PolicyRules, RollbackCriteria};
use quorate_types::policy_slot::{AppliedPolicy, OnError};
use quorate_types::replay::DetailedDecision;
use quorate_types::rollout::{Limits, ParsePlanError};
use quorate_types::routing::AgentProfile;
use quorate_types::view::PolicyView;

use crate::Serde;

traits! {
    [Copy + Debug + Default + Eq + Serde + Send + Sync] OnError, PolicyRules;
    [Copy + Debug + Eq + FromStr + Send + Sync] RollbackCriteria;
}

fields! {
    AgentProfile { streamed_bodies: bool }
    AppliedPolicy { rules: PolicyRules }
    DetailedDecision { attributes: Labels }
    PolicyRules { on_error: OnError, refused_ppm: Option<u32> }
    RollbackCriteria { limits: Limits, rules: PolicyRules }
    TokenDetail { call_only: BTreeSet<String> }
}

variants! {
    OnError { Fallback {}, Reject {} }
}

functions! {
    fn PolicyRules::check(&PolicyRules, &str) -> Result<(), RequestError>;
    fn PolicyRules::default_limits(&PolicyRules) -> Limits;
    fn PolicyRules::is_default(&PolicyRules) -> bool;
    fn RollbackCriteria::calls_missing(&RollbackCriteria, u64, u64) -> [u64; 2];
    fn RollbackCriteria::parse(&str, OnError) -> Result<RollbackCriteria, ParsePlanError>;
}

functions! {
    const fn PolicyRules::new(OnError, Option<u32>) -> PolicyRules;
    const fn RollbackCriteria::compare(&RollbackCriteria) -> bool;
    const fn RollbackCriteria::new(Limits, PolicyRules) -> RollbackCriteria;
}

functions! {
    async fn Client::apply_policy_with(&Client, &str, PolicySource, PolicyOptions, PolicyRules)
        -> Result<PolicyView, ClientError>;
    async fn Client::apply_stored_policy(
        &Client, &str, &str, Option<&str>, PolicyOptions, PolicyRules
    ) -> Result<PolicyView, ClientError>;
    async fn Client::create_call_token(&Client, &str, &[String], &[String], Option<Duration>)
        -> Result<Issued<TokenDetail>, ClientError>;
}
