//! Lists in a session's state, which grow by appends.

use std::future::pending;

use quorate_client::{Job, JobError, OnFailure, Worker};
use quorate_types::TaskState;
use serde_json::{Value, json};

use crate::harness::{TestCluster, create_cluster, finished, worker};

/// Appends its message around a save, fails its first attempt, and returns the last two items.
async fn log(job: Job, message: Value) -> Result<Vec<Value>, JobError> {
    if let Some(value) = message.get("set") {
        job.state().set("log", value)?;
        return Ok(Vec::new());
    }

    job.state().append("log", &message)?;
    job.state().save().await?;
    if message == "again" && job.attempt == 1 {
        return Err(JobError::retryable("the first attempt fails"));
    }
    job.state().append("log", "end")?;
    job.state().get_last("log", 3).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn list_takes_each_item_once_and_reads_whole_at_a_worker_node() {
    let cluster = TestCluster::launch(|dir| {
        let mut cluster = create_cluster(dir, 1, Vec::new());
        cluster.add_workers(&[worker(&[], Vec::new())]).expect("configs");
        cluster
    })
    .await;
    let client = cluster.at(1);
    let unpausing = Worker::new(client.clone()).on_failure(OnFailure::Fail);
    let _worker = tokio::spawn(unpausing.session("log", log).run_until(pending()));
    let session = client.session("log", "a");
    let send = async |message: &Value| {
        finished(&client, session.send(message).await.expect("accepted").id).await
    };

    let mut expected = vec![json!("set ".repeat(50_000))];
    assert_eq!(send(&json!({ "set": expected })).await.state, TaskState::Completed);

    let inline = (0..40).map(|nth| json!(format!("{nth} ").repeat(15_000)));
    for message in inline.chain([json!("again"), json!("blob ".repeat(30_000)), json!(1)]) {
        assert_eq!(send(&message).await.state, TaskState::Completed);
        expected.extend([message, json!("end")]);
    }

    assert!(session.state("log").await.expect("readable") == Some(expected.clone()));
    let last: Vec<Value> = session.state_last("log", 5).await.expect("readable");
    assert!(last == expected[expected.len() - 5..]);
    let all = session.all_state().await.expect("readable");
    assert!(all.len() == 1 && all["log"] == serde_json::to_vec(&expected).expect("JSON"));

    for other in [json!({ "a": 1 }), json!("large ".repeat(20_000))] {
        send(&json!({ "set": other })).await;
        let refused = send(&json!("item")).await;
        assert_eq!(refused.state, TaskState::DeadLetter);
        assert!(format!("{refused:?}").contains("`log` is not a list"), "{refused:?}");
        assert!(session.state("log").await.expect("readable") == Some(other));
    }
}
