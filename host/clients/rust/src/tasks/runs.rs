//! Client methods for paused runs.

use quorate_types::http::TaskCounts;
use quorate_types::queue::TaskQuery;

use crate::client::Client;
use crate::error::ClientError;

impl Client {
    /// Retries the paused runs that match a query, whose page and order are ignored. To list them,
    /// set `paused` in the search of [`Self::search_tasks`].
    pub async fn retry_paused(&self, query: &TaskQuery) -> Result<TaskCounts, ClientError> {
        self.send(self.bulk_change("tasks:retry", query).query("paused", true)).await
    }
}
