//! A stream with nothing to send outlives any number of changes of the leader.

use std::time::Duration;

use bytes::Bytes;
use quorate_api::{ApiOptions, local};
use quorate_types::http_egress::{EgressRequest, INTERNAL_URL, LocalApi as _};
use tokio::time::{Instant, timeout_at};

use crate::server::TOKEN;
use crate::toy::FakeNode;

#[tokio::test(start_paused = true)]
async fn idle_stream_with_queued_messages_outlives_changes_of_the_leader() {
    let toy = FakeNode::default();
    toy.inside().term = Some(1);
    let api = local(std::sync::Arc::new(toy.clone()), ApiOptions::new(TOKEN)).expect("an API");
    let url = format!("{INTERNAL_URL}/v1/sessions/chat/a/events?queued=true");
    let request = EgressRequest::new("GET".to_owned(), url, Vec::new(), Bytes::new());
    let mut response = api.send("default", "reader", request).await.expect("a response");
    assert_eq!(response.status, 200);

    let mut received = String::new();
    for term in 2..=4 {
        // Each term is longer than the time for which the stream seeks a leader.
        let end_of_term = Instant::now() + Duration::from_secs(25);
        while let Ok(chunk) = timeout_at(end_of_term, response.body.next()).await {
            let chunk = chunk.unwrap_or_else(|| panic!("the stream has ended: {received}"));
            received += &String::from_utf8_lossy(&chunk.expect("no cut"));
        }
        toy.act(|inside| inside.term = Some(term));
    }

    let events: Vec<&str> = received.lines().filter(|line| line.starts_with("event:")).collect();
    assert_eq!(events, ["event: queued"], "an unchanged queue is not announced again");
}
