//! The directories and certificates of a four-member council that was reconfigured once.

use std::fs;

use quorate_types::council::Proposal;
use serde_json::json;

use super::fixture::{Fixture, assert_contains};
use crate::harness::quorate;

const VERIFY: &str = "bft verify --genesis DIR/genesis.toml";

#[tokio::test(flavor = "multi_thread")]
async fn council_resumes_from_released_directories_and_certificates_verify() {
    let Some(mut fixture) = Fixture::unpack_at_its_date("v1/council.tar.gz", 4) else { return };
    let council = fixture.responses()["/v1/council"]["council"].clone();
    for (epoch, height, value, key) in [(0, 1, "1200", "first"), (1, 3, "1300", "second")] {
        let verified = fixture.run(&format!("{VERIFY} DIR/epoch-{epoch}.cert --chain DIR/chain"));
        let decisions = json!([{"topic": "budget", "value": {"text": value}, "key": key}]);
        let expected =
            json!({"council": council, "epoch": epoch, "height": height, "decisions": decisions});
        assert_contains(&verified, &expected, "certificate");
    }
    let (certificate, genesis) = (fixture.file("epoch-1.cert"), fixture.file("genesis.toml"));
    let unchained = format!("bft verify {} --genesis {}", certificate.display(), genesis.display());
    assert_eq!(quorate(&unchained, &[], "").0, Some(7), "epoch 1 needs the chain");

    let client = fixture.start().await;
    fixture.assert_routes(&["/v1/decisions", "/v1/council", "/v1/plugins"]).await;
    let chain = fs::read(fixture.file("chain")).expect("the chain");
    assert!(client.council_chain().await.expect("the chain") == chain);
    let proof = fs::read(certificate).expect("the certificate");
    assert!(client.decision_proof(3).await.expect("an archived decision") == proof);

    let proposal = |value: &str, key: &str| Proposal {
        topic: "budget".to_owned(),
        value: value.into(),
        key: key.to_owned(),
    };
    let repeated = client.decide(&proposal("1200", "first")).await.expect("decided");
    assert_eq!(repeated.height, 1, "a repeated proposal is deduplicated");
    let new = client.decide(&proposal("1400", "third")).await.expect("decided");
    assert_eq!(new.height, 4);
    let proof = client.decision_proof(new.height).await.expect("the new decision");
    fs::write(fixture.file("new.cert"), proof).expect("writable");
    assert_eq!(fixture.run(&format!("{VERIFY} DIR/new.cert --chain DIR/chain"))["epoch"], 1);
    fixture.raise_and_verify().await;
}
