//! Tests the components of `prefix-cache` and `zone` with real inputs. They have no native
//! implementation, so their algorithms are tested in `plugins/`.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_policy::{Balancer, BodyFields, Feature, Slot, Work};
use quorate_types::member::Labels;
use quorate_types::routing::{EndpointDetails, EndpointIdentity, WorkInputs};
use quorate_wasm::{ComponentBalancer, PolicyComponent, PolicyHost, PolicyLimits, builtin};

fn labels(zone: Slot) -> Labels {
    let pairs =
        [("arch", "x86".to_owned()), ("rack", "r1".to_owned()), ("zone", format!("z{zone}"))];
    pairs.map(|(name, value)| (name.to_owned(), value)).into()
}

fn admit(name: &str) -> Arc<PolicyComponent> {
    let host = PolicyHost::new(PolicyLimits::simulated(), crate::shared_cache()).unwrap();
    host.admit(builtin::find(name).unwrap().bytes).unwrap()
}

/// Opens a policy on a node in zone 1. The endpoints are idle, and spread over 3 zones.
fn open(component: &Arc<PolicyComponent>, endpoints: Slot) -> ComponentBalancer {
    let mut policy = component.open(b"", 7).unwrap();
    let slots: Vec<Slot> = (0..endpoints).collect();

    let mut columns = Vec::new();
    for feature in policy.describe().features.clone() {
        columns.extend(slots.iter().map(|slot| match feature {
            Feature::Id => i64::from(*slot),
            Feature::Weight => 1,
            Feature::Capacity => 8,
            Feature::InFlight
            | Feature::TotalInFlight
            | Feature::Load
            | Feature::LatencyUs
            | Feature::SuccessPpm
            | Feature::Local => 0,
        }));
    }
    policy.replace(1, &slots, &columns).unwrap();

    let details = slots.iter().map(|slot| {
        let identity = EndpointIdentity { node_labels: labels(slot % 3), ..Default::default() };
        (*slot, EndpointDetails { identity: Arc::new(identity), metrics: None })
    });
    policy.set_details(&Vec::from_iter(details));
    policy.set_entry_labels(&labels(1));
    policy
}

/// Picks for a chat request, and checks that it takes less than half of the pick's own budget.
fn route(policy: &mut ComponentBalancer, endpoints: usize, system: &str, user: &str) -> Slot {
    let body = format!(
        r#"{{"messages":[{{"role":"system","content":"{system}"}},{{"role":"user","content":"{user}"}}]}}"#
    );
    let prefix =
        BodyFields::read(policy.inputs().unwrap(), body.as_bytes()).prefix.unwrap_or_default();
    let budget = PolicyLimits::hot().fuel_for_items(endpoints + prefix.len());

    let work = Work { inputs: WorkInputs { prefix, ..WorkInputs::default() }, ..Work::default() };
    let slot = policy.choose(0, &work).unwrap().unwrap();

    assert!(policy.fuel_used() * 2 < budget, "{} of {budget}", policy.fuel_used());
    slot
}

#[test]
fn zone_keeps_calls_local_among_a_thousand_endpoints() {
    let mut policy = open(&admit("zone"), 1_000);
    for _call in 0..20 {
        assert_eq!(route(&mut policy, 1_000, "", "") % 3, 1);
    }
}

#[test]
fn prefix_cache_separates_conversations_after_any_system_prompt() {
    let component = admit("prefix-cache");
    for (endpoints, system_bytes) in [(2, 100), (8, 20_000), (8, 150_000), (1_000, 2_000)] {
        let mut policy = open(&component, endpoints);
        let system = "s".repeat(system_bytes);
        let mut ask = |conversation: u32, turns: usize| {
            let user = format!("{conversation:04} ").repeat(40 * turns);
            route(&mut policy, usize::try_from(endpoints).unwrap(), &system, &user)
        };

        // More requests than the policy remembers, which is its worst case for fuel and memory.
        let mut used = BTreeSet::new();
        for conversation in 0..300 {
            let first = ask(conversation, 1);
            let second = ask(conversation, 3);
            if conversation >= 100 {
                assert_eq!(first, second, "{system_bytes}: {conversation}");
                used.insert(first);
            }
        }
        assert!(used.len() >= usize::try_from(endpoints.min(100)).unwrap(), "{system_bytes}");
    }
}

#[test]
fn prefix_cache_spreads_short_questions_after_a_system_prompt_of_any_length() {
    let component = admit("prefix-cache");
    for system_bytes in [20_480, 150_000, 300_000] {
        let mut policy = open(&component, 8);
        let system = "s".repeat(system_bytes);
        let mut counts = [0; 8];
        for question in 0..400 {
            let slot = route(&mut policy, 8, &system, &format!("{question}?"));
            counts[usize::try_from(slot).unwrap()] += 1;
        }
        assert!(counts.iter().all(|count| *count < 75), "{system_bytes}: {counts:?}");
    }
}
