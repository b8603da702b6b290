//! The endpoints as a policy sees them. Every model here describes them through this module.

use std::sync::Arc;

use quorate_policy::{Balancer, Fault, Feature, Slot};
use quorate_types::LoadSample;
use quorate_types::routing::{EndpointDetails, EndpointIdentity};

/// The inputs of one endpoint.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    pub(crate) slot: Slot,
    /// The deciding node's open picks.
    pub(crate) in_flight: i64,
    pub(crate) reading: LoadSample,
    pub(crate) capacity: u32,
    pub(crate) weight: u32,
    pub(crate) local: bool,
    pub(crate) details: EndpointDetails,
}

impl Row {
    /// An idle, remote endpoint without labels or metrics. Its id follows from its name.
    pub(crate) fn new(slot: Slot, name: &str, capacity: u32) -> Self {
        let identity = Arc::new(EndpointIdentity::new("default", name));
        Self {
            slot,
            in_flight: 0,
            reading: LoadSample::default(),
            capacity,
            weight: 1,
            local: false,
            details: EndpointDetails { identity, metrics: None },
        }
    }

    /// A pool of equal endpoints, in which endpoint `i` has slot `i`.
    pub(crate) fn pool(endpoints: usize, capacity: u32) -> Vec<Self> {
        let row = |slot| Self::new(slot, &format!("agent-{slot}"), capacity);
        (0..).take(endpoints).map(row).collect()
    }

    /// Computes a feature in the same way as a node's endpoint table.
    pub(crate) fn value(&self, feature: Feature) -> i64 {
        let Self { in_flight: own, reading, .. } = *self;
        let capacity = i64::from(self.capacity.max(1));
        match feature {
            Feature::InFlight => own,
            Feature::Load => i64::from(reading.load).max(10 * own / capacity),
            Feature::LatencyUs => i64::try_from(reading.latency_us).unwrap_or(i64::MAX),
            Feature::SuccessPpm => i64::from(reading.success_ppm),
            Feature::Weight => i64::from(self.weight),
            Feature::Capacity => capacity,
            Feature::Local => i64::from(self.local),
            Feature::Id => self.details.identity.id.cast_signed(),
            Feature::TotalInFlight => own.max(reading.in_flight.into()),
        }
    }
}

/// Gives a policy the whole table, whose slots must ascend.
pub(crate) fn replace(policy: &mut dyn Balancer, revision: u64, rows: &[Row]) -> Result<(), Fault> {
    let slots: Vec<Slot> = rows.iter().map(|row| row.slot).collect();
    let mut columns = Vec::new();
    for feature in &policy.describe().features {
        columns.extend(rows.iter().map(|row| row.value(*feature)));
    }
    policy.replace(revision, &slots, &columns)?;

    if policy.inputs().is_some() {
        let details: Vec<_> = rows.iter().map(|row| (row.slot, row.details.clone())).collect();
        policy.set_details(&details);
    }
    Ok(())
}

/// Updates those of `features` that the policy reads.
pub(crate) fn patch(
    policy: &mut dyn Balancer,
    features: &[Feature],
    rows: &[Row],
) -> Result<(), Fault> {
    let slots: Vec<Slot> = rows.iter().map(|row| row.slot).collect();
    for feature in features {
        if policy.describe().features.contains(feature) {
            let values: Vec<i64> = rows.iter().map(|row| row.value(*feature)).collect();
            policy.patch(*feature, &slots, &values)?;
        }
    }
    Ok(())
}

/// Finds the row of a pick. Returns `None` if the policy declined, which only one that reads
/// details may do.
pub(crate) fn find(
    policy: &dyn Balancer,
    rows: &[Row],
    picked: Option<Slot>,
) -> Result<Option<usize>, Fault> {
    match picked {
        None if policy.inputs().is_some() => Ok(None),
        None => Err(Fault::Internal("no slot was picked from a non-empty pool".to_owned())),
        Some(slot) => match rows.binary_search_by_key(&slot, |row| row.slot) {
            Ok(index) => Ok(Some(index)),
            Err(_absent) => {
                Err(Fault::Internal(format!("the picked slot {slot} is not in the pool")))
            }
        },
    }
}

/// The time until work that a policy declined is offered again. The pause grows with the wait so
/// far, which bounds the cost of a policy that always declines.
pub(crate) fn retry_after_us(waited_us: u64) -> u64 {
    (waited_us / 4).max(1_000)
}
