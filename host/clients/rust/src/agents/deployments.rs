//! Client methods for deployments, and for the logs of hosted agents.

use std::time::Duration;

use quorate_types::agent_log::AgentLogs;
use quorate_types::deployment::{
    CheckedComponent, DeploymentDetail, DeploymentName, DeploymentSpec, DeploymentView,
    Deployments, Replicas,
};
use quorate_types::http::DEADLINE_MS_MAX;
use quorate_types::plugin::Version;
use quorate_types::query::Consistency;
use quorate_types::{AgentId, Digest, TaskId, Time};
use reqwest::Method;
use serde_json::json;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::tasks::consistency_name;

/// The time that an attempt to deploy gets before another node is tried, since it may compile.
const DEPLOY_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(150);

fn request(method: Method, id: &DeploymentName, action: Option<&str>) -> HttpRequest {
    let path: Vec<&str> = ["v1", "deployments", &id.name].into_iter().chain(action).collect();
    HttpRequest::new(method, &path).query("namespace", &id.namespace)
}

impl Client {
    /// Creates or replaces a deployment of the component in the blob `digest`. Returns once the
    /// deployment is committed; its replicas start after that.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client, component: Vec<u8>) -> Result<(), quorate_client::ClientError> {
    /// use quorate_types::deployment::{DeploymentName, DeploymentSpec, Replicas};
    /// let digest = client.put_blob(component.into()).await?.sha256;
    /// let mut spec = DeploymentSpec::new(Replicas::Count(3));
    /// spec.on.insert("zone".to_owned(), "a".to_owned());
    /// let deployment = client.deploy(&DeploymentName::new("default", "crier"), digest, &spec).await?;
    /// println!("{}: {:?}", deployment.state, deployment.reason);
    /// # Ok(()) }
    /// ```
    pub async fn deploy(
        &self,
        id: &DeploymentName,
        digest: Digest,
        spec: &DeploymentSpec,
    ) -> Result<DeploymentView, ClientError> {
        let mut body = json!(spec);
        body["digest"] = json!(digest);
        self.put_deployment(id, &body).await
    }

    /// Like [`Self::deploy`], for a plugin that the cluster stores under this name and version.
    pub async fn deploy_release(
        &self,
        id: &DeploymentName,
        plugin: &str,
        version: Version,
        spec: &DeploymentSpec,
    ) -> Result<DeploymentView, ClientError> {
        let mut body = json!(spec);
        body["plugin"] = json!(format!("{plugin}@{version}"));
        self.put_deployment(id, &body).await
    }

    /// Checks a component as [`Self::deploy`] would, and returns what it declares. Changes nothing.
    pub async fn check_deployment(
        &self,
        id: &DeploymentName,
        digest: Digest,
        spec: &DeploymentSpec,
    ) -> Result<CheckedComponent, ClientError> {
        let mut body = json!(spec);
        body["digest"] = json!(digest);

        let request = request(Method::POST, id, Some("check")).json(&body)?;
        let request = request.timeout(Duration::from_millis(DEADLINE_MS_MAX));
        self.send(request.attempt_timeout_min(DEPLOY_ATTEMPT_TIMEOUT)).await
    }

    async fn put_deployment(
        &self,
        id: &DeploymentName,
        body: &serde_json::Value,
    ) -> Result<DeploymentView, ClientError> {
        let request = request(Method::PUT, id, None).json(body)?;
        let request = request.timeout(Duration::from_millis(DEADLINE_MS_MAX));
        self.send(self.once(request.attempt_timeout_min(DEPLOY_ATTEMPT_TIMEOUT))).await
    }

    /// Changes a deployment's number of replicas. Returns once the change is committed.
    pub async fn scale(
        &self,
        id: &DeploymentName,
        replicas: Replicas,
    ) -> Result<DeploymentView, ClientError> {
        let request = request(Method::POST, id, Some("scale"));
        self.send(self.once(request.json(&json!({ "replicas": replicas }))?)).await
    }

    /// Restores the component that a deployment had before its current one, and keeps the settings.
    /// Returns once the change is committed.
    pub async fn roll_back_deployment(
        &self,
        id: &DeploymentName,
    ) -> Result<DeploymentView, ClientError> {
        let request = request(Method::POST, id, Some("rollback"));
        let request = request.timeout(Duration::from_millis(DEADLINE_MS_MAX));
        self.send(self.once(request.attempt_timeout_min(DEPLOY_ATTEMPT_TIMEOUT))).await
    }

    /// Stops a deployment's replicas. The deployment exists until the last has finished its work.
    pub async fn undeploy(&self, id: &DeploymentName) -> Result<(), ClientError> {
        self.send_discarding(self.once(request(Method::DELETE, id, None))).await
    }

    /// Reads a deployment with its state and its replicas.
    pub async fn deployment(
        &self,
        id: &DeploymentName,
        consistency: Consistency,
    ) -> Result<DeploymentView, ClientError> {
        let request = request(Method::GET, id, None);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Like [`Self::deployment`], with the earlier versions that a deployment from source keeps. A
    /// stale read lacks those.
    pub async fn deployment_detail(
        &self,
        id: &DeploymentName,
        consistency: Consistency,
    ) -> Result<DeploymentDetail, ClientError> {
        let request = request(Method::GET, id, None);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Lists the deployments of a namespace, or of all, without their replicas.
    pub async fn deployments(
        &self,
        namespace: Option<&str>,
        consistency: Consistency,
    ) -> Result<Deployments, ClientError> {
        let request = HttpRequest::get(&["v1", "deployments"]).query_if("namespace", namespace);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Reads up to `limit` of the latest lines that a deployment's replicas logged after a time.
    pub async fn deployment_logs(
        &self,
        id: &DeploymentName,
        after: Time,
        limit: u32,
    ) -> Result<AgentLogs, ClientError> {
        let request = request(Method::GET, id, Some("logs"));
        self.send(request.query("after", after.0).query("limit", limit)).await
    }

    /// Like [`Self::deployment_logs`], for one hosted agent.
    pub async fn agent_logs(
        &self,
        agent: AgentId,
        after: Time,
        limit: u32,
    ) -> Result<AgentLogs, ClientError> {
        let request = HttpRequest::get(&["v1", "agents", &agent.to_string(), "logs"]);
        self.send(request.query("after", after.0).query("limit", limit)).await
    }

    /// Like [`Self::deployment_logs`], for the lines that hosted agents logged for one task.
    pub async fn task_logs(
        &self,
        task: TaskId,
        after: Time,
        limit: u32,
    ) -> Result<AgentLogs, ClientError> {
        let request = HttpRequest::get(&["v1", "tasks", &task.to_string(), "logs"]);
        self.send(request.query("after", after.0).query("limit", limit)).await
    }
}
