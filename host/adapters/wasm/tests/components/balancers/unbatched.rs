//! The built-in balancers on a host that ignores `quorate:batching`, as release 0.1.0 does.

use quorate_policy::Work;
use quorate_types::rng::Rng;
use quorate_wasm::conformance::check_balancer;
use quorate_wasm::{ComponentInfo, can_decline};

use super::*;

const CAPACITY: i64 = 8;

fn batched() -> impl Iterator<Item = &'static str> {
    let balancers = builtin::all().iter().filter(|one| one.world == builtin::World::Balancer);
    let batched = balancers.filter(|one| !can_decline(&ComponentInfo::read(one.bytes).unwrap()));
    batched.map(|one| one.name)
}

/// Moves a built-in's second export to a package that no host knows.
fn hide_batching(name: &str) -> Vec<u8> {
    let (known, unknown) = (b"quorate:batching", b"unknown:batching");
    let mut bytes = builtin::find(name).unwrap().bytes.to_vec();
    while let Some(at) = bytes.windows(known.len()).position(|window| window == known) {
        bytes[at..at + known.len()].copy_from_slice(unknown);
    }
    bytes
}

fn open_unbatched(name: &str) -> ComponentBalancer {
    let policy = HOST.admit(&hide_batching(name)).unwrap().open(b"", 7).unwrap();
    assert!(policy.inputs().is_some(), "{name} is asked through `quorate:balancer`");
    policy
}

/// Returns a column as a router computes it, from the slots' open picks.
fn column(feature: Feature, open: &BTreeMap<Slot, i64>) -> Vec<i64> {
    let value = |(slot, in_flight): (&Slot, &i64)| match feature {
        Feature::InFlight | Feature::TotalInFlight => *in_flight,
        Feature::Load => 10 * in_flight / CAPACITY,
        Feature::Capacity => CAPACITY,
        Feature::Id => i64::from(*slot) * 7_919,
        Feature::Weight => 1 + i64::from(slot % 3),
        Feature::Local => i64::from(slot % 5 == 0),
        Feature::LatencyUs => 1_000 + 100 * i64::from(slot % 7),
        Feature::SuccessPpm => 1_000_000 - 1_000 * i64::from(slot % 4),
    };
    open.iter().map(value).collect()
}

fn replace(policy: &mut ComponentBalancer, open: &BTreeMap<Slot, i64>) {
    let features = policy.describe().features.iter();
    let columns: Vec<i64> = features.flat_map(|feature| column(*feature, open)).collect();
    policy.replace(1, &Vec::from_iter(open.keys().copied()), &columns).unwrap();
}

/// Routes through changing pools, with 20 requests in flight, and returns the picks.
fn route(mut policy: ComponentBalancer) -> Vec<Slot> {
    let mut rng = Rng::new(3);
    let mut picked = Vec::new();

    for slots in [0..12, 4..20] {
        let mut open: BTreeMap<Slot, i64> = slots.map(|slot| (slot, 0)).collect();
        replace(&mut policy, &open);

        for _round in 0..5 {
            let mut ended = Vec::new();
            for _request in 0..20 {
                let slot = policy.pick(rng.next_u64(), 1).unwrap().unwrap();
                *open.get_mut(&slot).unwrap() += 1;
                ended.push(Observation::new(slot, 500 + rng.below(5_000), Outcome::Ok));
                picked.push(slot);

                let slots: Vec<Slot> = open.keys().copied().collect();
                for feature in [Feature::InFlight, Feature::TotalInFlight, Feature::Load] {
                    if policy.describe().features.contains(&feature) {
                        policy.patch(feature, &slots, &column(feature, &open)).unwrap();
                    }
                }
            }

            // A router reports outcomes before it updates the counts, which include them.
            policy.send_changes().unwrap();
            policy.observe(&ended).unwrap();
            open.values_mut().for_each(|in_flight| *in_flight = 0);
            replace(&mut policy, &open);
        }
    }
    picked
}

#[test]
fn both_interfaces_give_the_same_picks() {
    assert_eq!(batched().count(), 11);
    for name in batched() {
        assert_eq!(route(open_unbatched(name)), route(open(name, "", 7)), "{name}");
    }
}

#[test]
fn skipped_endpoints_are_never_picked() {
    let open: BTreeMap<Slot, i64> = (0..40).map(|slot| (slot, i64::from(slot))).collect();
    let slots: Vec<Slot> = open.keys().copied().collect();

    for name in batched() {
        let mut policy = open_unbatched(name);
        replace(&mut policy, &open);

        let mut choose = |skip| policy.choose(0, &Work { skip, ..Work::default() });
        assert_eq!(choose(&slots[..39]), Ok(Some(39)), "{name}");
        assert_eq!(choose(&slots), Ok(None), "{name}");
    }
}

#[test]
fn policies_with_and_without_keys_pass_the_checks() {
    for name in ["peak-ewma", "bounded-hash"] {
        let checks = check_balancer(&hide_batching(name), b"").unwrap();
        assert!(checks.iter().all(|check| check.passed), "{name}: {checks:?}");
    }
}
