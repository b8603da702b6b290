//! The data directories and keyrings of a cluster at feature level 24, whose snapshots hold a
//! finished rotation of the cluster secret, and whose log holds one that is still open.

use super::fixture::{Fixture, remove_fields};
use crate::agents::secrets::{deploy, variable};
use crate::harness::http;

#[tokio::test(flavor = "multi_thread")]
async fn open_rotation_can_be_finished() {
    let mut fixture = Fixture::unpack("v12/rotation.tar.gz", 3);
    let client = fixture.start().await;
    let mut recorded = fixture.responses()["/v1/cluster/secret"].clone();
    remove_fields(&mut recorded, &["updated", "node", "nodes"]);
    assert_eq!(recorded["rotation"]["phase"], "issue");
    fixture.assert_served(&http(), "/v1/cluster/secret", &recorded).await;
    let finished = fixture.run("cluster secret rotate --phase retire");
    assert_eq!(finished["rotation"]["retired"].as_array().map(Vec::len), Some(2));
    fixture.run(&deploy("probe", "--secret SNAPSHOT --secret LOG"));
    assert_eq!(variable(&client, "probe", "SNAPSHOT").await, "value-in-the-snapshot");
    assert_eq!(variable(&client, "probe", "LOG").await, "value-in-the-log");
    fixture.raise_and_verify().await;
}
