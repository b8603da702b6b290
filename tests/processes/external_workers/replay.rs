//! Concurrent functions of the Rust client decide alike in every attempt, and stop at a cancel.

use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::join;
use quorate_client::{Job, JobError, StepOptions};
use quorate_types::TaskState;
use quorate_types::service::Consistency::Linearizable;

use super::flow::{DAY, Effects, Setup};
use crate::harness::finished;

#[tokio::test(flavor = "multi_thread")]
async fn race_keeps_its_first_winner() {
    let setup = Setup::start(|job, effects| async move {
        let decision = tokio::select! {
            biased;
            approved = job.signal("approve") => approved.map(|_value| "pay")?,
            rejected = job.signal("reject") => rejected.map(|_value| "decline")?,
        };
        let done = effects.step(&job, decision).await?;
        job.signal("close").await?;
        Ok(done)
    })
    .await;
    let id = setup.submit("").await;
    setup.suspended_on(id, "approve reject").await;

    setup.signal(id, "reject", "").await;
    setup.suspended_on(id, "close").await;
    setup.signal(id, "approve", "").await;
    setup.signal(id, "close", "").await;

    setup.completed(id, "decline").await;
    assert_eq!(setup.effects.list(), "decline");
}

#[tokio::test(flavor = "multi_thread")]
async fn future_that_was_set_aside_does_not_win_a_later_race_out_of_turn() {
    let setup = Setup::start(|job, _effects| async move {
        let mut first = pin!(job.signal("first"));
        let mut second = pin!(job.signal("second"));
        tokio::select! {
            biased;
            _ = &mut first => {}
            _ = &mut second => {}
            nap = job.sleep("nap", Duration::from_millis(1)) => nap?,
        }
        job.signal("go").await?;
        Ok(tokio::select! {
            biased;
            value = second => value?.name,
            value = first => value?.name,
        })
    })
    .await;
    let id = setup.submit("").await;
    setup.suspended_on(id, "first go second").await;

    for name in ["first", "second", "go"] {
        setup.signal(id, name, "").await;
    }
    setup.completed(id, "first").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn branches_that_share_a_counter_get_their_own_results() {
    let setup = Setup::start(|job, _effects| async move {
        let counter = AtomicU32::new(0);
        let (job, counter) = (&job, &counter);
        let branch = |name: &'static str| async move {
            job.signal(name).await?;
            let step = format!("step/{}", counter.fetch_add(1, Ordering::Relaxed));
            job.step(step, || async { Ok(name.to_owned()) }).await
        };
        let (a, b) = join(branch("a"), branch("b")).await;
        job.signal("end").await?;
        Ok(format!("{} {}", a?, b?))
    })
    .await;
    let id = setup.submit("").await;

    for (awaited, sent) in [("a b", "b"), ("a", "a"), ("end", "end")] {
        setup.suspended_on(id, awaited).await;
        setup.signal(id, sent, "").await;
    }
    setup.completed(id, "a b").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn native_timer_that_chose_a_fallback_never_lets_the_main_path_run_too() {
    let setup = Setup::start(|job, effects| async move {
        // The timer fires in the first attempt, and for the input `again` in each one.
        let fires = job.attempt == 1 || job.text()? == "again";
        let is_first = job.attempt == 1;
        let timer = async {
            if is_first {
                effects.until(&format!("began/{}", job.id)).await;
            } else if fires {
                tokio::time::sleep(Duration::from_millis(50)).await;
            } else {
                std::future::pending::<()>().await;
            }
        };
        let main = job.step_with("main", StepOptions::default().interruptible(), || async {
            if effects.note(&format!("began/{}", job.id)) == 1 {
                std::future::pending::<()>().await;
            }
            Ok("main".to_owned())
        });

        let path = tokio::select! {
            main = main => main?,
            () = timer => "fallback".to_owned(),
        };
        let done = job.step(format!("after-{path}"), || async { Ok(path.clone()) }).await?;
        job.signal("go").await?;
        Ok(done)
    })
    .await;

    for input in ["again", "once"] {
        let id = setup.submit(input).await;
        setup.suspended_on(id, "go").await;
        setup.signal(id, "go", "").await;
        if input == "again" {
            setup.completed(id, "fallback").await;
        } else {
            setup.paused(id, "after a timer or other event outside the journal").await;
        }
    }
    assert_eq!(setup.effects.count(), 2, "each task began `main` once");
}

#[tokio::test(flavor = "multi_thread")]
async fn cancel_during_a_step_withholds_the_next_spawn() {
    let setup = Setup::start(|job, effects| async move {
        let charge = || async {
            effects.note("charge");
            effects.until("cancelled").await;
            Ok(())
        };
        job.step("charge", charge).await?;
        let shipped = job.spawn("ship", "fail-once", "ship")?.await;
        if job.is_cancelling() {
            effects.step(&job, "refund").await?;
        }
        Ok(shipped?.name)
    })
    .await;
    let id = setup.submit("").await;

    setup.effects.until("charge").await;
    setup.client.cancel_within(id, DAY).await.expect("cancelling");
    setup.effects.note("cancelled");

    assert_eq!(finished(&setup.client, id).await.state, TaskState::Cancelled);
    assert_eq!(setup.effects.list(), "charge cancelled refund");
    let journal = setup.client.journal(id, Linearizable).await.expect("the journal");
    assert!(journal.iter().all(|entry| entry.name != "ship"), "{journal:?}");
}

async fn book(job: &Job, effects: &Effects, name: &str) -> Result<String, JobError> {
    let confirmed = job.signal(name).await;
    if confirmed.as_ref().is_err_and(JobError::is_cancelled) {
        job.signal(format!("{name}-released")).await?;
        effects.step(job, &format!("refund-{name}")).await?;
    }
    confirmed?;
    effects.step(job, &format!("book-{name}")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn cancel_interrupts_every_branch() {
    let setup = Setup::start(|job, effects| async move {
        let (car, hotel) = join(book(&job, &effects, "car"), book(&job, &effects, "hotel")).await;
        car.and(hotel)
    })
    .await;
    let id = setup.submit("").await;
    setup.suspended_on(id, "car hotel").await;

    setup.client.cancel_within(id, DAY).await.expect("cancelling");
    setup.suspended_on(id, "car-released hotel-released").await;
    for name in ["hotel", "car", "hotel-released"] {
        setup.signal(id, name, "").await;
    }
    setup.suspended_on(id, "car-released").await;
    setup.signal(id, "car-released", "").await;

    assert_eq!(finished(&setup.client, id).await.state, TaskState::Cancelled);
    assert_eq!(setup.effects.list(), "refund-hotel refund-car");
}

#[tokio::test(flavor = "multi_thread")]
async fn compensation_can_wait_for_a_child_that_is_still_running() {
    let setup = Setup::start(|job, effects| async move {
        if job.text()? == "child" {
            job.signal("never").await.ok();
            return Ok(job.signal("delivered").await?.name);
        }
        let ship = job.spawn("ship", "flow", "child")?;
        let cancelled = ship.clone().await.expect_err("cancelled");
        effects.note(if ship.await.is_ok() { "shipped" } else { "refund" });
        Err(cancelled)
    })
    .await;
    let id = setup.submit("").await;
    setup.suspended_on(id, "ship").await;
    let child = setup.client.tree(id, 2, Linearizable).await.expect("the tree").tasks[1].id;
    setup.suspended_on(child, "never").await;

    setup.client.cancel_within(id, DAY).await.expect("cancelling");
    setup.suspended_on(child, "delivered").await;
    setup.suspended_on(id, "ship").await;
    assert_eq!(setup.effects.list(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn signal_with_the_name_of_a_later_step_breaks_nothing() {
    let setup = Setup::start(|job, effects| async move {
        job.signal("go").await?;
        let refunded = effects.step(&job, "refund").await?;
        job.sleep("nap", Duration::from_millis(1)).await?;
        Ok(refunded)
    })
    .await;
    let id = setup.submit("").await;

    setup.signal(id, "refund", "from outside").await;
    setup.signal(id, "go", "").await;

    setup.completed(id, "refund").await;
    assert_eq!(setup.effects.list(), "refund");
    setup.namespace.exits(&format!("task why {id}"), 0, &["`refund`"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn methods_work_in_a_spawned_task_under_block_on_and_beside_a_spinning_branch() {
    let setup = Setup::start(|job, effects| async move {
        let steps = {
            let job = job.clone();
            async move {
                effects.step(&job, &format!("{}/1", job.text()?)).await?;
                job.sleep("nap", Duration::from_millis(1)).await?;
                effects.step(&job, &format!("{}/2", job.text()?)).await
            }
        };
        let spin = async {
            loop {
                tokio::task::yield_now().await;
            }
        };

        match job.text()? {
            "spawn" => tokio::spawn(steps).await?,
            "block" => tokio::runtime::Handle::current().block_on(steps),
            _ => tokio::select! { done = steps => done, never = spin => never },
        }
    })
    .await;

    for (input, result) in [("spawn", "spawn/2"), ("block", "block/2"), ("spin", "spin/2")] {
        setup.completed(setup.submit(input).await, result).await;
    }
    assert_eq!(setup.effects.list(), "spawn/1 spawn/2 block/1 block/2 spin/1 spin/2");
}

#[tokio::test(flavor = "multi_thread")]
async fn loop_with_short_waits_is_not_replayed_at_every_turn() {
    let setup = Setup::start(|job, effects| async move {
        for turn in 0..200 {
            effects.step(&job, &format!("turn/{turn}")).await?;
            job.sleep(format!("pause/{turn}"), Duration::from_millis(1)).await?;
        }
        Ok("done".to_owned())
    })
    .await;

    let task = setup.completed(setup.submit("").await, "done").await;
    assert_eq!(setup.effects.count(), 200);
    assert!(task.attempts < 50, "{} attempts", task.attempts);
}
