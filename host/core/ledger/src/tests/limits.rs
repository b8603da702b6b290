//! Validation: a field at its limit is accepted, and one step beyond is rejected by name.

use quorate_types::limits::{BLOB_BYTES_MAX, INLINE_BYTES_MAX, REASON_BYTES_MAX};
use quorate_types::{AgentSpec, Digest, Incarnation, Payload, RequestError, TaskSpec};

use super::fixture::{N1, World, agent, fail, immediate_offer, policy, task};
use crate::{Activate, Outcome, ShardCommand, check_agent, check_task};

/// Sets a field to its limit plus `beyond`.
type Fill<T> = (&'static str, fn(&mut T, usize));

type Invalidate<T> = (&'static str, fn(&mut T));

fn letters(count: usize) -> String {
    "x".repeat(count)
}

fn names(count: usize) -> Vec<String> {
    (0..count).map(|nth| format!("name-{nth:03}")).collect()
}

fn long(count: usize) -> u64 {
    u64::try_from(count).expect("small")
}

/// Asserts that each field is accepted at its limit and rejected one step beyond.
fn assert_limit<T: Clone>(
    valid: &T,
    fills: &[Fill<T>],
    check: impl Fn(&T) -> Result<(), RequestError>,
) {
    for (name, fill) in fills {
        let with = |beyond| {
            let mut value = valid.clone();
            fill(&mut value, beyond);
            check(&value)
        };
        assert_eq!(with(0), Ok(()), "{name} at its bound");
        let error = with(1).expect_err(name).to_string();
        assert!(error.contains(name), "{name}: {error}");
    }
}

/// Asserts that each invalid value is rejected with the field's name.
fn assert_rejected<T: Clone>(
    valid: &T,
    wrong: &[Invalidate<T>],
    check: impl Fn(&T) -> Result<(), RequestError>,
) {
    for (name, invalidate) in wrong {
        let mut value = valid.clone();
        invalidate(&mut value);
        let error = check(&value).expect_err(name).to_string();
        assert!(error.contains(name), "{name}: {error}");
    }
}

#[test]
fn task_is_accepted_up_to_limits() {
    let fills: [Fill<TaskSpec>; 16] = [
        ("namespace", |spec, beyond| spec.namespace = letters(128 + beyond)),
        ("queue", |spec, beyond| spec.queue = letters(128 + beyond)),
        ("content_type", |spec, beyond| spec.content_type = letters(256 + beyond)),
        ("capabilities", |spec, beyond| spec.capabilities = names(64 + beyond)),
        ("a capability", |spec, beyond| spec.capabilities = vec![letters(128 + beyond)]),
        ("input (inline)", |spec, beyond| {
            spec.input = Payload::Inline(vec![0; INLINE_BYTES_MAX + beyond].into());
        }),
        ("input (blob)", |spec, beyond| {
            let size = BLOB_BYTES_MAX + long(beyond);
            spec.input = Payload::Blob { digest: Digest::default(), size };
        }),
        ("idempotency_key", |spec, beyond| spec.idempotency_key = Some(letters(256 + beyond))),
        ("priority", |spec, beyond| spec.priority = u8::try_from(9 + beyond).expect("small")),
        ("labels", |spec, beyond| {
            spec.labels = names(32 + beyond).into_iter().map(|name| (name, letters(1))).collect();
        }),
        ("a label", |spec, beyond| spec.labels = [(letters(128 + beyond), letters(1))].into()),
        ("label `a`", |spec, beyond| {
            spec.labels = [("a".to_owned(), letters(256 + beyond))].into()
        }),
        ("retry.attempts_max", |spec, beyond| {
            spec.retry.attempts_max = u32::try_from(1000 + beyond).expect("small");
        }),
        ("retry.jitter_ppm", |spec, beyond| {
            spec.retry.jitter_ppm = u32::try_from(1_000_000 + beyond).expect("small");
        }),
        ("retention_ms", |spec, beyond| spec.retention_ms = 2_592_000_000 + long(beyond)),
        ("retry.attempts_max", |spec, beyond| {
            spec.retry.attempts_max = u32::try_from(1 - beyond).expect("small");
        }),
    ];
    assert_limit(&task(&[]), &fills, check_task);
    let empty: [Invalidate<TaskSpec>; 6] = [
        ("namespace", |spec| spec.namespace.clear()),
        ("queue", |spec| spec.queue.clear()),
        ("content_type", |spec| spec.content_type.clear()),
        ("a capability", |spec| spec.capabilities = vec![String::new()]),
        ("idempotency_key", |spec| spec.idempotency_key = Some(String::new())),
        ("a label", |spec| spec.labels = [(String::new(), letters(1))].into()),
    ];
    assert_rejected(&task(&[]), &empty, check_task);
}

#[test]
fn agent_is_accepted_up_to_limits() {
    let valid = agent("a", N1, Incarnation(1), &["x"]);
    let fills: [Fill<AgentSpec>; 6] = [
        ("namespace", |spec, beyond| spec.namespace = letters(128 + beyond)),
        ("name", |spec, beyond| spec.name = letters(128 + beyond)),
        ("capabilities", |spec, beyond| spec.capabilities = names(64 + beyond).into()),
        ("a capability", |spec, beyond| spec.capabilities = vec![letters(128 + beyond)].into()),
        ("slots", |spec, beyond| spec.slots = u32::try_from(10_000 + beyond).expect("small")),
        ("slots", |spec, beyond| spec.slots = u32::try_from(1 - beyond).expect("small")),
    ];
    assert_limit(&valid, &fills, check_agent);
}

#[test]
fn policy_is_accepted_up_to_limits() {
    let valid = policy("usual");
    let fills: [Fill<Activate>; 4] = [
        ("slot", |policy, beyond| policy.slot = letters(128 + beyond)),
        ("name", |policy, beyond| policy.name = letters(128 + beyond)),
        ("world", |policy, beyond| policy.world = letters(256 + beyond)),
        ("config", |policy, beyond| policy.config = vec![0; (64 << 10) + beyond].into()),
    ];
    assert_limit(&valid, &fills, |policy| {
        let activate = immediate_offer(policy.clone());
        let outcome = World::new().outcome(activate);
        if let Outcome::Rejected(error) = &outcome {
            return Err(error.clone());
        }
        assert!(matches!(outcome, Outcome::Activated(..)), "{outcome:?}");
        Ok(())
    });
}

#[test]
fn long_reason_is_truncated() {
    let mut world = World::new();
    let worker = world.with_agent(&[]);
    let id = world.submit(task(&[]));
    let token = world.assign(id, worker);
    let ShardCommand::Fail { task, token, retry, .. } = fail(id, token, false) else {
        panic!("not a failure")
    };
    let error = letters(REASON_BYTES_MAX + 1);
    world.apply(ShardCommand::Fail { task, token, error, retry });
    assert_eq!(world.task(id).error, Some(letters(REASON_BYTES_MAX)));
}
