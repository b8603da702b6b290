//! The workflow methods of the Rust client's worker against a real node.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join, join_all};
use quorate_client::{CallRequest, GraphTask, JobError, WorkflowFailure};
use quorate_types::TaskState;
use quorate_types::service::Consistency::Linearizable;

use super::flow::{DAY, Setup};
use crate::harness::{TIMEOUT, assert_mentions, finished};

#[tokio::test(flavor = "multi_thread")]
async fn order_is_charged_once_and_waits_without_a_slot() {
    let setup = Setup::start(|job, effects| async move {
        let (timeout_ms, items): (u64, Vec<String>) = job.json()?;
        effects.step(&job, "charge").await?;
        let mut parts = Vec::new();
        for (index, item) in items.into_iter().enumerate() {
            parts.push(job.spawn(format!("ship/{index}"), "copy", item)?);
        }
        let shipped = job.all(&parts).await?;
        let timeout = Duration::from_millis(timeout_ms);
        let Some(approval) = job.signal_within("approval", timeout).await? else {
            return effects.step(&job, "refund").await;
        };
        job.sleep("cool-off", Duration::from_millis(1)).await?;
        Ok(format!("{} {} {}", shipped[0].text()?, shipped[1].text()?, approval.text()?))
    })
    .await;
    let approved = setup.submit(r#"[86400000, ["book", "pen"]]"#).await;
    setup.suspended_on(approved, "approval").await;
    setup.completed(setup.submit("[1, []]").await, "refund").await;
    setup.signal(approved, "approval", "yes").await;
    setup.completed(approved, "book pen yes").await;
    assert_eq!(setup.effects.list(), "charge charge refund");
    let journal = setup.client.journal(approved, Linearizable).await.expect("the journal");
    assert_eq!((journal.len(), journal[0].name.as_str()), (5, "charge"));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_slot_serves_a_parent_of_more_children_than_one_write_holds() {
    let setup = Setup::start(|job, _effects| async move {
        let mut children = Vec::new();
        for index in 0..1030 {
            // Only every tenth child runs, which keeps the test short.
            let capability = if index % 10 == 0 { "copy" } else { "absent" };
            children.push(job.spawn(format!("part/{index}"), capability, index.to_string())?);
        }
        let served: Vec<_> = children.iter().step_by(10).cloned().collect();
        let mut sum = 0;
        for result in job.all(&served).await? {
            sum += result.json::<u32>()?;
        }
        // The others lose this race, so the parent does not wait for them.
        job.first(&children).await?;
        Ok(sum.to_string())
    })
    .await;
    let parent = setup.completed(setup.submit("").await, "52530").await;
    assert!(parent.attempts <= 2, "the join wakes the parent once: {parent:?}");
    let journal = setup.client.journal(parent.id, Linearizable).await.expect("the journal");
    assert_eq!(journal.len(), 1030);
}

#[tokio::test(flavor = "multi_thread")]
async fn lenient_function_gains_and_reorders_steps_between_attempts() {
    let setup = Setup::start(|job, effects| async move {
        let names: &[&str] = if job.attempt == 1 { &["a", "b"] } else { &["new", "b", "a"] };
        let mut results = String::new();
        for name in names {
            results += &effects.step(&job, name).await?;
        }
        let key = job.key("a")?;
        assert_eq!(job.step("key", || async { Ok(key.clone()) }).await?, key);
        job.signal("go").await?;
        Ok(results)
    })
    .await;
    let id = setup.submit_to("lenient", "").await;
    setup.suspended_on(id, "go").await;
    setup.signal(id, "go", "").await;
    setup.completed(id, "newba").await;
    assert_eq!(setup.effects.list(), "a b new");
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_continues_at_the_failure_that_was_not_caught() {
    let setup = Setup::start(|job, effects| async move {
        let effects = &effects;
        let fail_once = |name: &'static str, error: JobError| async move {
            if effects.note(name) == 1 { Err(error) } else { Ok(()) }
        };
        let flaky = || fail_once("flaky", JobError::retryable("busy"));
        job.step_with_retries("flaky", 1, Duration::ZERO, flaky).await?;
        let caught = job.step("caught", || fail_once("caught", JobError::retryable("no"))).await;
        let failure = WorkflowFailure::Step { name: "caught".into(), message: "no".into() };
        assert_eq!(caught.expect_err("recorded").workflow_failure(), Some(&failure));
        job.spawn("optional", "fail-once", "optional")?.await.expect_err("handled");
        job.step("write", || fail_once("write", JobError::permanent("disk full"))).await?;
        Ok(job.spawn("needed", "fail-once", "needed")?.await?.text()?.to_owned())
    })
    .await;
    let id = setup.submit("").await;
    for reason in ["the step `write` failed: disk full", "the child `needed`"] {
        setup.dead(id, reason).await;
        setup.client.retry_task(id).await.expect("retried");
    }
    setup.completed(id, "repaired").await;
    assert_eq!(setup.effects.list(), "flaky flaky caught optional write write needed needed");
}

#[tokio::test(flavor = "multi_thread")]
async fn graceful_cancel_interrupts_every_attempt_at_the_same_place() {
    let setup = Setup::start(|job, effects| async move {
        effects.step(&job, "book").await?;
        let paid = job.signal("paid").await;
        if paid.as_ref().is_err_and(JobError::is_cancelled) {
            effects.step(&job, "release").await?;
            job.signal("released").await?;
            effects.step(&job, "notify").await?;
        }
        paid?;
        effects.step(&job, "travel").await
    })
    .await;
    let id = setup.submit("").await;
    setup.suspended_on(id, "paid").await;
    setup.client.cancel_within(id, DAY).await.expect("cancelling");
    setup.suspended_on(id, "released").await;
    setup.signal(id, "paid", "too late").await;
    setup.signal(id, "released", "").await;
    assert_eq!(finished(&setup.client, id).await.state, TaskState::Cancelled);
    assert_eq!(setup.effects.list(), "book release notify");
}

#[tokio::test(flavor = "multi_thread")]
async fn task_suspends_only_when_every_branch_waits() {
    let setup = Setup::start(|job, effects| async move {
        let names: Vec<String> = (0..40).map(|index| index.to_string()).collect();
        let steps: Vec<_> = names.iter().map(|name| effects.step(&job, name)).collect();
        let work = async {
            let done = join_all(steps).await.into_iter().flatten().count();
            let rivals = [job.spawn("slow", "absent", "")?, job.spawn("fast", "copy", "")?];
            Ok::<_, JobError>(format!("{done} {}", job.first(&rivals).await?.name))
        };
        let (go, result) = join(job.signal("go"), work).await;
        go.and(result)
    })
    .await;
    let id = setup.submit("").await;
    setup.suspended_on(id, "go").await;
    assert_eq!(setup.effects.count(), 40);
    setup.signal(id, "go", "").await;
    setup.completed(id, "40 fast").await;
    assert_eq!(setup.effects.count(), 40);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_values_and_dependencies_reach_the_function() {
    let setup = Setup::start(|job, _effects| async move {
        let text = job.step("large", || async { Ok("x".repeat(100_000)) }).await?;
        let copy = job.spawn("copy", "copy", text)?.await?;
        let (signal, earlier) = (job.signal("upload").await?, job.result("earlier").await?);
        Ok(format!("{} {} {}", copy.data.len(), signal.data.len(), earlier.text()?))
    })
    .await;
    let earlier = GraphTask::new("earlier", setup.spec("copy", "first"));
    let later = GraphTask::new("later", setup.spec("flow", "")).after("earlier");
    let id = setup.client.submit_graph(vec![later, earlier]).await.expect("a graph").tasks["later"];
    setup.client.signal(id, "upload", Bytes::from(vec![0; 70_000])).await.expect("signalled");
    setup.completed(id, "100000 70000 first").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn misuse_fails_permanently_and_names_the_cause() {
    let setup = Setup::start(|job, effects| async move {
        match job.text()? {
            "twice" => _ = effects.step(&job, "last").await?,
            "reserved" => _ = job.signal("$cancel").await?,
            "kind" if job.attempt == 1 => job.sleep("nap", Duration::from_millis(1)).await?,
            "kind" => _ = effects.step(&job, "nap").await?,
            "json" => _ = job.step("map", || async { Ok(BTreeMap::from([((1, 2), 3)])) }).await?,
            "nested" => job.step("outer", || job.sleep("inner", DAY)).await?,
            "forever" => job.sleep("long", Duration::MAX).await?,
            _ => _ = job.result("absent").await?,
        }
        effects.step(&job, "last").await
    })
    .await;
    for (input, reason) in [
        ("twice", "`last` is used twice"),
        ("reserved", "which is reserved"),
        ("kind", "`nap` is a sleep in the journal, not a step"),
        ("json", "the step `map` failed: its result cannot be stored"),
        ("nested", "the step `outer` calls a workflow method"),
        ("forever", "sleep_ms"),
        ("dependency", "no completed dependency `absent`"),
    ] {
        setup.dead(setup.submit_to("unpausing", input).await, reason).await;
    }
    let call = CallRequest {
        namespace: setup.namespace.name.clone(),
        deadline: TIMEOUT,
        ..CallRequest::new("flow", "twice")
    };
    let error = setup.client.call(&call).await.expect_err("a call has no journal");
    assert_mentions(&error.to_string(), &["only a task has a journal"]);
}
