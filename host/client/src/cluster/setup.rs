//! Client methods that read a cluster's setup as it was defined. They need feature level 26.

use quorate_types::namespace::NamespacePage;
use quorate_types::policy_slot::SlotPolicies;
use quorate_types::query::Consistency;
use quorate_types::queue::Listing;
use quorate_types::schedule::{ScheduleSpec, ScheduleView};
use serde::Deserialize;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::tasks::consistency_name;
use crate::tasks::queues::list;

const PAGE_MAX: u32 = 1_000;

#[derive(Deserialize)]
struct Schedules {
    schedules: Vec<Schedule>,
    cursor: Option<String>,
}

#[derive(Deserialize)]
struct Schedule {
    #[serde(flatten)]
    view: ScheduleView,
    counts_lost: bool,
}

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
            let page: Schedules = self.send(list("schedules", &listing, consistency)).await?;
            for Schedule { view, counts_lost } in page.schedules {
                let mut spec = ScheduleSpec::new(view.name, view.cron, view.task);
                spec.time_zone = view.time_zone;
                spec.paused = view.paused;
                spec.counts_lost = counts_lost;
                specs.push(spec);
            }

            listing.cursor = page.cursor;
            if listing.cursor.is_none() {
                return Ok(specs);
            }
        }
    }
}
