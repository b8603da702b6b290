//! Tests of the conformance checks: built-ins pass, and each defect fails the matching check.

use bytes::Bytes;
use quorate_wasm::builtin::{World, all};
use quorate_wasm::check::{Check, check_agent, check_balancer, check_failure, world_of};

use crate::guests::{self, PolicyGuest};

/// Returns the message of the named check if the component fails it.
fn complaint(component: &[u8], what: &str) -> Option<String> {
    let checks = check_balancer(component, b"").unwrap();
    let check = checks.into_iter().find(|check| check.what == what).unwrap();
    (!check.passed).then_some(check.found)
}

#[tokio::test]
async fn every_component_that_ships_passes() {
    for one in all() {
        assert_eq!(world_of(one.bytes).unwrap(), one.world);
        let checks = match one.world {
            World::Balancer => check_balancer(one.bytes, b"").unwrap(),
            World::Agent => check_agent(one.bytes, Bytes::from_static(b"hello")).await.unwrap(),
            World::Failure => check_failure(one.bytes, b"").unwrap(),
        };
        let failed: Vec<&Check> = checks.iter().filter(|check| !check.passed).collect();
        assert_eq!(failed, Vec::<&Check>::new(), "{}", one.name);
        assert!(checks.len() >= 4, "{}: every check ran", one.name);
    }
}

#[test]
fn a_slow_pick_is_told_with_its_price() {
    let slow = "(local.set 2 (i32.const 50000))
        (loop $more
          (local.set 2 (i32.sub (local.get 2) (i32.const 1)))
          (br_if $more (local.get 2)))
        (i32.store8 (i32.const 128) (i32.ne (global.get $count) (i32.const 0)))
        (i32.store offset=4 (i32.const 128) (global.get $lowest)) (i32.const 128)";
    let component = PolicyGuest::named("slow").body("pick", slow).component();
    let said = complaint(&component, "cost of a pick").unwrap();
    assert!(said.starts_with("too slow for a hot slot: "), "{said}");
    assert!(said.ends_with(" fuel where 100000 is allowed"), "{said}");
    assert_eq!(complaint(&component, "equal picks twice"), None, "slow, and the same");
}

#[test]
fn too_much_memory_is_told() {
    let grows = "(drop (memory.grow (i32.const 300)))";
    let component = PolicyGuest::named("large").before("open", grows).component();
    let said = complaint(&component, "memory").unwrap();
    assert!(said.ends_with("where 16384 are allowed"), "{said}");
}

#[test]
fn a_pick_of_what_was_removed_is_told() {
    // Always picks slot 0, which is in the half that gets removed.
    let stubborn = "(i32.store8 (i32.const 128) (i32.ne (global.get $count) (i32.const 0)))
        (i32.store offset=4 (i32.const 128) (i32.const 0)) (i32.const 128)";
    let component = PolicyGuest::named("stubborn").body("pick", stubborn).component();
    assert_eq!(complaint(&component, "1 endpoint"), None);
    let said = complaint(&component, "endpoints removed").unwrap();
    assert!(said.contains("slot 0, which is not in the pool"), "{said}");
}

#[test]
fn a_batch_that_is_not_its_picks_is_told() {
    // Single picks return slot 3 if it exists, but batches return the lowest slot.
    let other = "(i32.store8 (i32.const 128) (i32.ne (global.get $count) (i32.const 0)))
        (i32.store offset=4 (i32.const 128)
          (select (i32.const 3) (global.get $lowest) (i32.gt_u (global.get $count) (i32.const 1))))
        (i32.const 128)";
    let component = PolicyGuest::named("two-minds").body("pick", other).component();
    let said = complaint(&component, "a batch").unwrap();
    assert_eq!(said, "pick 1 was slot 3, and slot 0 the second time");
}

#[test]
fn state_that_its_own_writer_does_not_read_is_told() {
    let said = complaint(&PolicyGuest::named("forgetful").component(), "save and restore").unwrap();
    assert_eq!(said, "the policy saves schema 7, declares 7 and reads []");
}

#[test]
fn what_does_not_open_is_asked_nothing_more() {
    let checks =
        check_balancer(&PolicyGuest::named("shut").body("open", "(unreachable)").component(), b"");
    let checks = checks.unwrap();
    let last = checks.last().unwrap();
    assert_eq!((last.what, last.passed), ("opens", false));
    assert!(last.found.contains("unreachable"), "{}", last.found);
}

#[test]
fn what_is_no_policy_at_all_is_told_as_a_node_would() {
    let checks = check_balancer(&guests::text("(component)"), b"").unwrap();
    assert_eq!(checks.len(), 1);
    assert!(checks[0].found.contains("does not export"), "{}", checks[0].found);
}
