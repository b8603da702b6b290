//! Client methods to search for tasks, and to read and pause queues.

use quorate_types::query::Consistency;
use quorate_types::queue::{
    Listing, QueueInfo, QueueInfoPage, QueuePage, QueueView, ScopedName, TaskQuery, TaskSearch,
};
use quorate_types::view::{SkippedTasks, TaskPage};
use reqwest::Method;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::tasks::consistency_name;
use crate::tasks::workflows::WorkflowPage;

/// A request for the queue or schedule `id`.
pub(crate) fn named(
    method: Method,
    resource: &str,
    id: &ScopedName,
    action: Option<&str>,
) -> HttpRequest {
    let path: Vec<&str> = ["v1", resource, id.name.as_str()].into_iter().chain(action).collect();
    HttpRequest::new(method, &path).query("namespace", &id.namespace)
}

pub(crate) fn list(resource: &str, listing: &Listing, consistency: Consistency) -> HttpRequest {
    HttpRequest::get(&["v1", resource])
        .query("namespace", &listing.namespace)
        .query("limit", listing.limit)
        .query("consistency", consistency_name(consistency))
        .query_if("cursor", listing.cursor.as_ref())
}

/// Adds a query's state, queue, labels and capabilities to a request.
pub(crate) fn with_conditions(request: HttpRequest, query: &TaskQuery) -> HttpRequest {
    let filter = &query.filter;
    let request = request.query_if("state", filter.state).query_if("queue", filter.queue.as_ref());
    let request = query.labels.iter().fold(request, |request, label| request.query("label", label));
    query.capabilities.iter().fold(request, |request, name| request.query("capability", name))
}

impl Client {
    /// Finds up to `query.filter.limit` tasks. A node examines a bounded number of tasks for each
    /// request, so this method sends as many requests as it takes to fill the page.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use quorate_types::queue::TaskQuery;
    /// use quorate_types::query::{Consistency, TaskFilter};
    /// let filter = TaskFilter { namespace: "default".into(), limit: 50, ..TaskFilter::default() };
    /// let query = TaskQuery { labels: vec!["customer=42".parse()?], ..TaskQuery::from(filter) };
    /// println!("{:?}", client.find_tasks(&query, Consistency::Linearizable).await?.tasks);
    /// # Ok(()) }
    /// ```
    pub async fn find_tasks(
        &self,
        query: &TaskQuery,
        consistency: Consistency,
    ) -> Result<TaskPage, ClientError> {
        self.search_tasks(&query.clone().into(), consistency).await.map(WorkflowPage::into_plain)
    }

    /// Like [`Self::find_with_workflows`], with further conditions.
    pub async fn search_tasks(
        &self,
        search: &TaskSearch,
        consistency: Consistency,
    ) -> Result<WorkflowPage, ClientError> {
        let query = &search.query;
        let (filter, mut tasks) = (&query.filter, Vec::new());
        let (namespace, cursor) = (filter.namespace.clone(), filter.cursor.clone());
        let mut rest = Listing { namespace, cursor, limit: filter.limit };
        let mut skipped = SkippedTasks::default();
        loop {
            let request = with_conditions(list("tasks", &rest, consistency), query)
                .query_if("roots", search.only_roots.then_some(true))
                .query_if("waiting", search.waiting)
                .query_if("paused", search.paused)
                .query_if("cancelling", search.cancelling)
                .query_if("idempotency_key", search.idempotency_key.as_ref())
                .query_if("order", query.newest_first.then_some("newest"));
            let mut page: WorkflowPage = self.send(request).await?;
            let found = u32::try_from(page.tasks.len()).unwrap_or(u32::MAX);
            rest.limit = rest.limit.saturating_sub(found);
            tasks.append(&mut page.tasks);
            skipped.merge(std::mem::take(&mut page.skipped));
            if rest.limit == 0 || page.cursor.is_none() {
                return Ok(WorkflowPage { tasks, skipped, ..page });
            }
            rest.cursor = page.cursor;
        }
    }

    /// Reads a page of the queues that have tasks or are paused.
    pub async fn queues(
        &self,
        listing: &Listing,
        consistency: Consistency,
    ) -> Result<QueuePage, ClientError> {
        self.send(list("queues", listing, consistency)).await
    }

    /// Reads one queue's backlog. A queue that no task names is empty.
    pub async fn queue(
        &self,
        id: &ScopedName,
        consistency: Consistency,
    ) -> Result<QueueView, ClientError> {
        let request = named(Method::GET, "queues", id, None);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Like [`Self::queues`], with each queue's demand.
    pub async fn queue_infos(
        &self,
        listing: &Listing,
        consistency: Consistency,
    ) -> Result<QueueInfoPage, ClientError> {
        self.send(list("queues", listing, consistency)).await
    }

    /// Like [`Self::queue`], with the queue's demand.
    pub async fn queue_info(
        &self,
        id: &ScopedName,
        consistency: Consistency,
    ) -> Result<QueueInfo, ClientError> {
        let request = named(Method::GET, "queues", id, None);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Pauses a queue. Once this returns, none of its tasks is leased until it is resumed. Running
    /// tasks finish, and new ones are accepted.
    pub async fn pause_queue(&self, id: &ScopedName) -> Result<(), ClientError> {
        self.send_discarding(self.once(named(Method::POST, "queues", id, Some("pause")))).await
    }

    /// Resumes a paused queue.
    pub async fn resume_queue(&self, id: &ScopedName) -> Result<(), ClientError> {
        self.send_discarding(self.once(named(Method::POST, "queues", id, Some("resume")))).await
    }
}
