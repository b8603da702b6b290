//! The released `agent proxy`, which runs until after the nodes are upgraded.

use super::mock::Mock;
use super::{exit_code, lifecycle, proxy_of};
use crate::harness::{TestCluster, released_binary};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: upgrade"]
async fn released_proxy_streams_through_the_current_nodes() {
    let cluster = TestCluster::of(3).await;
    let mut mock = Mock::start();
    let arguments = format!("{} --capability released", mock.url());
    let mut proxy = proxy_of(&released_binary(), &cluster, &arguments, &[]);

    let (mut received, mut response) =
        lifecycle::open_stream(&cluster, &mut mock, "released").await;
    proxy.signal("TERM");
    received.chunk("second").await;
    assert_eq!(response.chunk().await.expect("no cut").expect("a chunk"), "second");

    drop(response);
    assert_eq!(exit_code(&mut proxy).await, Some(0));
}
