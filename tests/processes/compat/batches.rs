//! The data directories of a one-shard cluster at feature level 16, whose log holds entries of
//! several commands and predicted assignments.

use super::fixture::Fixture;

#[tokio::test(flavor = "multi_thread")]
async fn batched_entries_replay_to_the_recorded_tasks() {
    let Some(mut fixture) = Fixture::unpack_at_its_date("v4/batches.tar.gz", 3) else { return };
    fixture.start().await;
    let responses = fixture.responses();
    let routes: Vec<_> = responses.keys().map(String::as_str).collect();
    assert_eq!(routes.len(), 72, "the record and the history of 36 tasks");
    fixture.assert_routes(&routes).await;
    fixture.raise_and_verify().await;
}
