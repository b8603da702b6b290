//! Runs `guests/upstream.mjs`, the mock server that JavaScript guests call.

use tempfile::TempDir;

use super::guest;
use crate::harness::{Program, TestCluster, create_cluster, http};

/// The key that the mock's models require.
pub(super) const API_KEY: &str = "sk-mock-key";

pub(super) struct Upstream {
    pub(super) host: String,
    client: reqwest::Client,
    _server: Program,
    _dir: TempDir,
}

impl Upstream {
    pub(super) fn start() -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let script = guest("upstream.mjs").display().to_string();
        let mut server = Program::start_program("node", &[&script], dir.path().join("log"), &[]);
        let host = server.first_line().trim().to_owned();
        Self { host, client: http(), _server: server, _dir: dir }
    }

    /// Starts nodes that let their agents reach this server.
    pub(super) async fn cluster(&self, nodes: u8) -> TestCluster {
        TestCluster::launch(|dir| {
            let cluster = create_cluster(dir, nodes, Vec::new());
            cluster.allow_http(std::slice::from_ref(&self.host)).expect("allowed");
            cluster
        })
        .await
    }

    pub(super) async fn post(&self, path: &str, body: &str) -> String {
        let request = self.client.post(format!("http://{}{path}", self.host));
        let response = request.body(body.to_owned()).send().await.expect("a response");
        response.error_for_status().expect("success").text().await.expect("a body")
    }
}
