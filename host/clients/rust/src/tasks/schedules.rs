//! Client methods for schedules.

use quorate_types::query::Consistency;
use quorate_types::queue::{Listing, ScopedName};
use quorate_types::schedule::{SchedulePage, ScheduleSpec, ScheduleView};
use reqwest::Method;
use serde_json::json;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::tasks::queues::{list, named};
use crate::tasks::{consistency_name, task_body};

impl Client {
    /// Adds a schedule. Fails with a conflict if its name belongs to another definition.
    /// [`ScheduleSpec::warnings`] lists likely mistakes in a definition that is valid.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_types::TaskSpec;
    /// use quorate_types::schedule::ScheduleSpec;
    /// let task = TaskSpec { capabilities: vec!["report".to_owned()], ..TaskSpec::default() };
    /// let mut spec = ScheduleSpec::new("nightly", "30 2 * * *", task);
    /// spec.time_zone = "Europe/Berlin".to_owned();
    /// println!("first firing: {:?}", client.add_schedule(&spec).await?.next);
    /// # Ok(()) }
    /// ```
    pub async fn add_schedule(&self, spec: &ScheduleSpec) -> Result<ScheduleView, ClientError> {
        let body = schedule_body(spec);
        let request = HttpRequest::post(&["v1", "schedules"]);
        self.send(self.once(request.query("namespace", &spec.task.namespace).json(&body)?)).await
    }

    /// Replaces the definition of an existing schedule atomically. The schedule keeps its counters,
    /// its last task and a pending firing.
    pub async fn replace_schedule(&self, spec: &ScheduleSpec) -> Result<(), ClientError> {
        let request = named(Method::PUT, "schedules", &spec.id(), None);
        self.send_discarding(self.once(request.json(&schedule_body(spec))?)).await
    }

    /// Reads a page of schedules.
    pub async fn schedules(
        &self,
        listing: &Listing,
        consistency: Consistency,
    ) -> Result<SchedulePage, ClientError> {
        self.send(list("schedules", listing, consistency)).await
    }

    /// Reads a schedule.
    pub async fn schedule(
        &self,
        id: &ScopedName,
        consistency: Consistency,
    ) -> Result<ScheduleView, ClientError> {
        let request = named(Method::GET, "schedules", id, None);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Pauses a schedule. The firings that fall into the pause are never submitted.
    pub async fn pause_schedule(&self, id: &ScopedName) -> Result<(), ClientError> {
        self.send_discarding(self.once(named(Method::POST, "schedules", id, Some("pause")))).await
    }

    /// Resumes a paused schedule with its next firing after now.
    pub async fn resume_schedule(&self, id: &ScopedName) -> Result<(), ClientError> {
        self.send_discarding(self.once(named(Method::POST, "schedules", id, Some("resume")))).await
    }

    /// Removes a schedule. The tasks that it has submitted stay.
    pub async fn remove_schedule(&self, id: &ScopedName) -> Result<(), ClientError> {
        self.send_discarding(self.once(named(Method::DELETE, "schedules", id, None))).await
    }
}

fn schedule_body(spec: &ScheduleSpec) -> serde_json::Value {
    json!({
        "name": spec.name,
        "cron": spec.cron,
        "time_zone": spec.time_zone,
        "paused": spec.paused,
        "task": task_body(&spec.task_with_overlap(), spec.counts_lost),
    })
}
