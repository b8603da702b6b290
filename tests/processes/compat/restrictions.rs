//! The data directories of a cluster at feature level 23, whose snapshots and log hold restricted
//! workers and invitations, revocations, and the nodes of audit entries.

use serde_json::Value;

use super::fixture::{Fixture, remove_fields};
use crate::harness::http;

#[tokio::test(flavor = "multi_thread")]
async fn restrictions_and_audited_nodes_open_as_recorded() {
    let mut fixture = Fixture::unpack("v11/restrictions.tar.gz", 3);
    let client = fixture.start().await;
    let (http, responses) = (http(), fixture.responses());
    for route in ["/v1/members", "/v1/cluster/invitations"] {
        let mut recorded = responses[route].clone();
        remove_fields(&mut recorded, &["api", "status", "incarnation", "created", "expires"]);
        assert_eq!(recorded.to_string().matches("\"restriction\"").count(), 2, "{route}");
        fixture.assert_served(&http, route, &recorded).await;
    }
    let recorded = responses["/v1/audit?actors=true"]["entries"].as_array().expect("entries");
    let nodes = |entries: &[Value]| -> Vec<_> {
        let with_node = entries.iter().filter(|entry| entry["node"].is_u64());
        with_node.map(|entry| (entry["index"].clone(), entry["node"].clone())).collect()
    };
    let served = client.audit_details(100).await.expect("the audit log");
    let served: Vec<_> = served.iter().map(|it| serde_json::to_value(it).expect("JSON")).collect();
    assert!(nodes(recorded).len() >= 10 && nodes(&served) == nodes(recorded), "{served:?}");
    fixture.raise_and_verify().await;
}
