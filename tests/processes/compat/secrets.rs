//! The data directories of a cluster at feature level 19, whose snapshots and log hold secrets, and
//! deployments that name them. Reading the values pins the key derivation and the cipher.

use super::fixture::Fixture;
use crate::agents::secrets::{deploy, variable};

#[tokio::test(flavor = "multi_thread")]
async fn stored_secrets_still_decrypt() {
    let mut fixture = Fixture::unpack("v7/secrets.tar.gz", 3);
    let client = fixture.start().await;
    fixture.assert_routes(&["/v1/secrets", "/v1/deployments"]).await;
    fixture.run(&deploy("probe", "--secret SNAPSHOT --secret LOG"));
    assert_eq!(variable(&client, "probe", "SNAPSHOT").await, "value-in-the-snapshot");
    assert_eq!(variable(&client, "probe", "LOG").await, "value-in-the-log");
    fixture.raise_and_verify().await;
}
