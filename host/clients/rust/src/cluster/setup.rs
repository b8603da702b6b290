//! Client methods that read a cluster's setup as it was defined.

use quorate_types::namespace::NamespacePage;
use quorate_types::policy_slot::SlotPolicies;
use quorate_types::query::Consistency;
use quorate_types::queue::Listing;
use quorate_types::schedule::{SchedulePage, ScheduleSpec, ScheduleView};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::tasks::consistency_name;
use crate::tasks::queues::list;

const PAGE_MAX: u32 = 1_000;

impl Client {
    /// Reads a page of the namespaces that are in use, or of those to which the token is limited.
    pub async fn namespaces(
        &self,
        cursor: Option<&str>,
        limit: u32,
        consistency: Consistency,
    ) -> Result<NamespacePage, ClientError> {
        let request = HttpRequest::get(&["v1", "namespaces"]).query("limit", limit);
        let request = request.query("consistency", consistency_name(consistency));
        self.send(request.query_if("cursor", cursor)).await
    }

    /// Reads the policies in a slot, with their configurations.
    pub async fn slot_policies(
        &self,
        slot: &str,
        consistency: Consistency,
    ) -> Result<SlotPolicies, ClientError> {
        let request = HttpRequest::get(&["v1", "policies", slot]);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Reads all schedules of a namespace, in the form that [`Self::add_schedule`] takes.
    pub async fn schedule_specs(
        &self,
        namespace: &str,
        consistency: Consistency,
    ) -> Result<Vec<ScheduleSpec>, ClientError> {
        let mut listing =
            Listing { namespace: namespace.to_owned(), cursor: None, limit: PAGE_MAX };
        let mut specs = Vec::new();
        loop {
            let page: SchedulePage = self.send(list("schedules", &listing, consistency)).await?;
            for view in page.schedules {
                let ScheduleView {
                    name, cron, time_zone, paused, task, counts_lost, overlap, ..
                } = view;
                specs.push(ScheduleSpec {
                    name,
                    cron,
                    time_zone,
                    paused,
                    task,
                    counts_lost,
                    overlap,
                });
            }

            listing.cursor = page.cursor;
            if listing.cursor.is_none() {
                return Ok(specs);
            }
        }
    }
}
