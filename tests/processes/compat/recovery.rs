//! The data directories and the backup of a cluster at feature level 11: recorded answers, suspected
//! and retried tasks, roles and a failure policy, both in snapshots and in the log after them.

use serde_json::{Value, json};

use super::data::{assert_audit_log, assert_directory, assert_keys};
use super::fixture::Fixture;
use crate::harness::http;

pub(super) const PHASES: [&str; 2] = ["snapshot", "log"];

/// Registers a phase's first primary with the generator's exact body, and returns the response.
async fn register(fixture: &Fixture, phase: &str, slots: u32) -> (u16, Value) {
    let body =
        format!(r#"{{"name": "{phase}-primary", "capabilities": ["{phase}"], "slots": {slots}}}"#);
    let request = http().post(format!("{}/v1/agents", fixture.cluster.urls()[1]));
    let request =
        request.bearer_auth(fixture.cluster.token()).header("content-type", "application/json");
    let response = request.header("idempotency-key", format!("register-{phase}")).body(body).send();
    let response = response.await.expect("a response");
    (response.status().as_u16(), response.json().await.expect("JSON"))
}

pub(super) async fn assert_stored_state(fixture: &Fixture) {
    let (http, responses) = (http(), fixture.responses());
    fixture.assert_routes(&["/v1/plugins", "/v1/policies"]).await;
    let policies = responses["/v1/policies"]["policies"].as_array().expect("a list");
    assert!(policies.iter().any(|one| one["slot"] == "failure" && one["name"] == "fixed-retry"));

    let (mut suspected, mut members) = (0, 0);
    for (route, response) in &responses {
        if route.starts_with("/v1/agents/") {
            let role =
                ["id", "role", "keys", "standby_for"].map(|field| (field, response.get(field)));
            let role = role
                .into_iter()
                .filter_map(|(field, value)| Some((field.to_owned(), value?.clone())));
            fixture.assert_served(&http, route, &Value::Object(role.collect())).await;
            members += 1;
        } else if route.starts_with("/v1/tasks/") {
            // The worker is gone, so its leases are requeued.
            if responses[route.trim_end_matches("/why")]["state"] != "leased" {
                fixture.assert_served(&http, route, response).await;
            }
            let is_planned = response["recoveries"][0]["policy"] == "fixed-retry";
            suspected += usize::from(response["suspected"] == true && is_planned);
        }
    }
    assert_eq!((suspected, members), (PHASES.len(), 2 * PHASES.len()));

    // Each primary has registered twice more, but its key still gets the first answer.
    for phase in PHASES {
        let (status, registered) = register(fixture, phase, 1).await;
        assert_eq!((status / 100, &registered["incarnation"]), (2, &json!(1)), "{registered}");
        assert_eq!(register(fixture, phase, 2).await.0, 409);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_starts_from_level_11_data_directories() {
    let Some(mut fixture) = Fixture::unpack_at_its_date("v2/cluster.tar.gz", 3) else { return };
    (1..=3).for_each(|node| assert_directory(&fixture, node));
    let client = fixture.start().await;
    assert_stored_state(&fixture).await;
    assert_keys(&client).await;
    fixture.assert_routes(&["/v1/leases", "/v1/locks", "/v1/elections"]).await;
    assert_audit_log(&fixture).await;
    assert_eq!(fixture.run("task retry --state dead-letter")["count"], 8);
    fixture.raise_and_verify().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn level_11_backup_is_verified_and_restored() {
    let Some(mut fixture) = Fixture::unpack_at_its_date("v2/cluster.tar.gz", 3) else { return };
    fixture.restore("v2/backup.tar.gz");
    let client = fixture.start().await;
    assert_stored_state(&fixture).await;
    assert_keys(&client).await;
    fixture.raise_and_verify().await;
}
