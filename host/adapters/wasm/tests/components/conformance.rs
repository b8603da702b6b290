//! Tests of the conformance checks: built-ins pass, and each defect fails the matching check.

use bytes::Bytes;
use quorate_wasm::builtin::{World, all};
use quorate_wasm::conformance::{Check, check_agent, check_balancer, check_failure, world_of};

use crate::guests::{self, PolicyGuest};

fn failure_of(component: &[u8], what: &str) -> Option<String> {
    let checks = check_balancer(component, b"").unwrap();
    let check = checks.into_iter().find(|check| check.what == what).unwrap();
    (!check.passed).then_some(check.found)
}

#[tokio::test]
async fn builtins_pass() {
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
fn slow_pick_is_reported_with_fuel() {
    let slow = "(local.set 2 (i32.const 150000))
        (loop $more
          (local.set 2 (i32.sub (local.get 2) (i32.const 1)))
          (br_if $more (local.get 2)))
        (i32.store8 (i32.const 128) (i32.ne (global.get $count) (i32.const 0)))
        (i32.store offset=4 (i32.const 128) (global.get $lowest)) (i32.const 128)";
    let component = PolicyGuest::named("slow").body("pick", slow).component();
    let message = failure_of(&component, "cost of a pick").unwrap();
    assert!(message.starts_with("too slow for a hot slot: "), "{message}");
    assert!(message.ends_with(" fuel where 550000 is allowed"), "{message}");
    assert_eq!(failure_of(&component, "equal picks twice"), None, "slow, and the same");
}

#[test]
fn excess_memory_is_reported() {
    let grows = "(drop (memory.grow (i32.const 300)))";
    let component = PolicyGuest::named("large").before("open", grows).component();
    let message = failure_of(&component, "memory").unwrap();
    assert!(message.ends_with("where 16384 are allowed"), "{message}");
}

#[test]
fn pick_of_removed_slot_is_reported() {
    // Always picks slot 0, which is in the half that gets removed.
    let stubborn = "(i32.store8 (i32.const 128) (i32.ne (global.get $count) (i32.const 0)))
        (i32.store offset=4 (i32.const 128) (i32.const 0)) (i32.const 128)";
    let component = PolicyGuest::named("stubborn").body("pick", stubborn).component();
    assert_eq!(failure_of(&component, "1 endpoint"), None);
    let message = failure_of(&component, "endpoints removed").unwrap();
    assert!(message.contains("slot 0, which is not in the pool"), "{message}");
}

#[test]
fn inconsistent_batch_is_reported() {
    // Single picks return slot 3 if it exists, but batches return the lowest slot.
    let other = "(i32.store8 (i32.const 128) (i32.ne (global.get $count) (i32.const 0)))
        (i32.store offset=4 (i32.const 128)
          (select (i32.const 3) (global.get $lowest) (i32.gt_u (global.get $count) (i32.const 1))))
        (i32.const 128)";
    let component = PolicyGuest::named("two-minds").body("pick", other).component();
    let message = failure_of(&component, "a batch").unwrap();
    assert_eq!(message, "pick 1 was slot 3, and slot 0 the second time");
}

#[test]
fn unreadable_own_schema_is_reported() {
    let message =
        failure_of(&PolicyGuest::named("forgetful").component(), "save and restore").unwrap();
    assert_eq!(message, "the policy saves schema 7, declares 7 and reads []");
}

#[test]
fn failed_open_skips_remaining_checks() {
    let checks =
        check_balancer(&PolicyGuest::named("shut").body("open", "(unreachable)").component(), b"");
    let checks = checks.unwrap();
    let last = checks.last().unwrap();
    assert_eq!((last.what, last.passed), ("opens", false));
    assert!(last.found.contains("unreachable"), "{}", last.found);
}

#[test]
fn wrong_world_reports_admission_error() {
    let checks = check_balancer(&guests::text("(component)"), b"").unwrap();
    assert_eq!(checks.len(), 1);
    assert!(checks[0].found.contains("does not export"), "{}", checks[0].found);
}
