//! Runs of the Rust client that wake up on other code than they began with.

use std::time::Duration;

use quorate_client::{Job, JobError, Worker};
use quorate_types::service::Consistency::Linearizable;

use super::flow::{DAY, Effects, Setup};
use crate::harness::finished;

#[derive(Clone, Copy, PartialEq)]
enum Release {
    Old,
    Careless,
    Patched,
}

/// Handles messages until one says `end`. The later releases send a mail for each.
async fn inbox(job: Job, effects: Effects, release: Release) -> Result<String, JobError> {
    for turn in 0.. {
        if job.signal(format!("message/{turn}")).await?.text()? == "end" {
            break;
        }
        job.step(format!("file/{turn}"), || async { Ok(()) }).await?;
        if release == Release::Careless
            || (release == Release::Patched && job.patched("mail").await?)
        {
            effects.step(&job, &format!("mail/{turn}")).await?;
        }
    }
    Ok("closed".to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn check_reports_the_deploy_that_would_send_21_mails_until_it_is_patched() {
    let setup = Setup::start(|job, effects| {
        let release = if effects.has("deploy") { Release::Patched } else { Release::Old };
        inbox(job, effects, release)
    })
    .await;
    let id = setup.submit("").await;
    for turn in 0..20 {
        setup.signal(id, &format!("message/{turn}"), "").await;
    }
    setup.suspended_on(id, "message/20").await;
    let journal = async || setup.client.journal(id, Linearizable).await.expect("the journal");
    let before = journal().await;

    let check = async |release: Release| {
        let effects = setup.effects.clone();
        let flow = move |job: Job| inbox(job, effects.clone(), release);
        let worker = Worker::new(setup.namespace.connect())
            .namespace(&setup.namespace.name)
            .task("flow", flow);
        worker.check_replay().await.expect("checked")
    };
    let [problem] = &check(Release::Careless).await[..] else { panic!("one problem") };
    assert_eq!((problem.id, problem.capability.as_str()), (id, "flow"));
    assert!(problem.reason.contains("`mail/0` in its past"), "{problem}");
    assert_eq!((check(Release::Old).await, check(Release::Patched).await), (vec![], vec![]));
    assert_eq!((journal().await, setup.effects.count()), (before, 0));

    setup.effects.note("deploy");
    setup.signal(id, "message/20", "").await;
    setup.suspended_on(id, "message/21").await;
    setup.signal(id, "message/21", "end").await;
    setup.completed(id, "closed").await;
    assert_eq!(setup.effects.list(), "deploy mail/20");
}

#[tokio::test(flavor = "multi_thread")]
async fn divergence_stops_a_task_before_its_new_work_unless_it_is_lenient() {
    let setup = Setup::start(|job, effects| async move {
        let path = if job.attempt == 1 { "decline" } else { "pay" };
        effects.step(&job, path).await?;
        job.sleep("nap", Duration::from_millis(1)).await?;
        Ok(path.to_owned())
    })
    .await;
    let reason = "it began `pay` without asking for the recorded `decline`";

    setup.paused(setup.submit("").await, reason).await;
    setup.dead(setup.submit_to("unpausing", "").await, reason).await;
    assert_eq!(setup.effects.list(), "decline decline");

    let lenient = setup.submit_to("lenient", "").await;
    setup.completed(lenient, "pay").await;
    setup.namespace.exits(&format!("task why {lenient}"), 0, &["warning", reason]);
}

#[tokio::test(flavor = "multi_thread")]
async fn divergence_leaves_the_compensation_to_a_later_attempt() {
    let setup = Setup::start(|job, effects| async move {
        if job.attempt != 2 {
            effects.step(&job, "reserve").await?;
        }
        let cancelled = job.signal("go").await.expect_err("nothing sends it");
        job.step("refund", || async { Ok(effects.note(&format!("refund@{}", job.attempt))) })
            .await?;
        Err(cancelled)
    })
    .await;
    let id = setup.submit_to("unpausing", "").await;
    setup.suspended_on(id, "go").await;

    setup.client.cancel_within(id, DAY).await.expect("cancelling");
    finished(&setup.client, id).await;
    assert_eq!(setup.effects.list(), "reserve refund@3");
}
