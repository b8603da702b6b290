//! The endpoints and the work with which balancers are checked.

use std::sync::Arc;

use quorate_policy::{Balancer, Feature, Inputs, Slot, Work};
use quorate_types::member::Labels;
use quorate_types::replay::WorkKind;
use quorate_types::rng::Rng;
use quorate_types::routing::{EndpointDetails, EndpointIdentity, MetricReport, WorkInputs};
use quorate_types::text::error_chain;

const ZONES: [&str; 3] = ["a", "b", "c"];
/// The time of the first pick. A report from time 0 is stale by then.
const START_MS: u64 = 60_000;

/// Returns ascending slots with gaps, to catch policies that confuse a slot with its index.
pub(crate) fn slots_of(count: usize) -> Vec<Slot> {
    (0..).step_by(3).take(count).collect()
}

/// Replaces the policy's endpoints.
pub(crate) fn fill(policy: &mut dyn Balancer, slots: &[Slot]) -> Result<(), String> {
    let features = policy.describe().features.clone();
    let columns =
        features.iter().flat_map(|feature| slots.iter().map(|slot| value(*feature, *slot)));
    let columns: Vec<i64> = columns.collect();
    policy.replace(1, slots, &columns).map_err(|fault| error_chain(&fault))?;

    if policy.inputs().is_some() {
        policy.set_entry_labels(&zone(0));
        policy.set_details(&Vec::from_iter(slots.iter().map(|slot| (*slot, details(*slot)))));
    }
    Ok(())
}

pub(super) fn value(feature: Feature, slot: Slot) -> i64 {
    let spread = i64::from(slot % 7);
    match feature {
        Feature::InFlight | Feature::Load | Feature::TotalInFlight => spread,
        Feature::Id => identity(slot).id.cast_signed(),
        Feature::LatencyUs => 1_000 + 100 * spread,
        Feature::SuccessPpm => 1_000_000 - 1_000 * spread,
        Feature::Weight => 1 + spread,
        Feature::Capacity => 8,
        Feature::Local => i64::from(slot % 7 == 3),
    }
}

fn identity(slot: Slot) -> EndpointIdentity {
    EndpointIdentity::new("default", &format!("agent-{slot}"))
}

fn zone(number: Slot) -> Labels {
    [("zone".to_owned(), ZONES[number as usize % ZONES.len()].to_owned())].into()
}

/// A real pool has endpoints without labels, and with metrics in every state. So has this one.
fn details(slot: Slot) -> EndpointDetails {
    let mut identity = identity(slot);
    if slot % 11 != 10 {
        identity.node_labels = zone(slot / 3);
        identity.labels = zone(slot / 3);
        identity.labels.insert("price".to_owned(), (1 + slot % 5).to_string());
    }

    let report = |queue: f64, stale: bool| MetricReport {
        values: [("queue".to_owned(), queue.into())].into(),
        at_ms: if stale { 0 } else { START_MS },
        stale,
    };
    let metrics = match slot % 13 {
        9 => None,
        10 => Some(MetricReport { at_ms: START_MS, ..MetricReport::default() }),
        11 => Some(report(f64::NAN, false)),
        12 => Some(report(0.0, true)),
        queue => Some(report(queue.into(), false)),
    };
    EndpointDetails { identity: Arc::new(identity), metrics: metrics.map(Arc::new) }
}

/// Returns the work with this number. Every fourth has none of the optional inputs.
pub(super) fn work(number: u64, wanted: Option<&Inputs>) -> Work<'static> {
    let Some(wanted) = wanted else { return Work::default() };
    let now_ms = START_MS + number;
    let mut inputs = WorkInputs { priority: 5, attempt: 1, now_ms, ..WorkInputs::default() };
    let mut attributes = Labels::new();

    if number % 4 != 3 {
        let values = |names: &[String]| -> Labels {
            names.iter().map(|name| (name.clone(), (number % 3).to_string())).collect()
        };
        // The work forms sessions, whose inputs share the first block and then differ.
        let session = number % 16;
        let hash =
            |block: u64| Rng::new(if block == 0 { 0 } else { (session << 32) | block }).next_u64();
        let blocks = u64::from(wanted.prefix_blocks) * (1 + session) / 16;

        inputs.key = Some(hash(1));
        inputs.cost = u32::try_from(1 + number % 5).ok();
        inputs.size = blocks * u64::from(wanted.block_bytes) + number;
        inputs.labels = values(&wanted.labels);
        inputs.headers = values(&wanted.headers);
        attributes = values(&wanted.attributes);
        inputs.prefix = (0..blocks).map(hash).collect();
        inputs.block_bytes = wanted.block_bytes;
    }
    Work { kind: WorkKind::Call, inputs, attributes, skip: &[] }
}
