//! The schedule workload. An operator adds a schedule that fires every second, pauses and resumes
//! its queue, and removes the schedule at the end. With `--quotas`, the operator also replaces it.

use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::queue::{QueueRequest, ScopedName};
use quorate_types::rng::Rng;
use quorate_types::schedule::{ScheduleRequest, ScheduleSpec};
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Request, RequestError, TaskSpec};

use super::Api;
use crate::cluster::node::CAPABILITY;
use crate::runtime::SimRuntime;

/// The name of the schedule and of its queue.
const NAME: &str = "scheduled";
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// No request to add the schedule is sent this close to the end, so none overtakes the removal.
const ADD_MARGIN: Duration = Duration::from_secs(15);
const REMOVE_TRIES: usize = 300;

/// Returns once the schedule is removed, which may need the faults to be healed.
pub(crate) async fn run(api: Api, mut rng: Rng, replaces: bool) {
    let id = ScopedName::new(NAMESPACE_DEFAULT, NAME);
    let (capabilities, queue) = (vec![CAPABILITY.to_owned()], NAME.to_owned());
    let task = TaskSpec { capabilities, queue, ..TaskSpec::default() };
    let definition = |cron| Box::new(ScheduleSpec::new(NAME, cron, task.clone()));
    let add = ScheduleRequest::Add(definition("* * * * * *"));
    let mut may_exist = false;
    while api.remaining() > ADD_MARGIN {
        may_exist = true;
        let request = Request::Schedule(add.clone());
        if matches!(api.request_any(&mut rng, "add schedule", request).await, Some(Ok(_))) {
            break;
        }
        SimRuntime::sleep(RETRY_DELAY).await;
    }
    if !may_exist {
        return;
    }
    while !api.is_over() {
        let pause = QueueRequest::SetPaused(id.clone(), rng.bernoulli(300_000));
        api.request_any(&mut rng, "pause queue", Request::Queue(pause)).await;
        if replaces {
            // Both expressions have the same firings, so the checker allows no gap.
            let cron = if rng.bernoulli(500_000) { "@every 1s" } else { "* * * * * *" };
            let replace = Request::Schedule(ScheduleRequest::Replace(definition(cron)));
            api.request_any(&mut rng, "replace schedule", replace).await;
        }
        SimRuntime::sleep(Duration::from_millis(rng.below(3_000)).min(api.remaining())).await;
    }
    for _try in 0..REMOVE_TRIES {
        let remove = Request::Schedule(ScheduleRequest::Remove(id.clone()));
        let answer = api.request_any(&mut rng, "remove schedule", remove).await;
        if matches!(answer, Some(Ok(_) | Err(RequestError::NotFound(_)))) {
            return;
        }
        SimRuntime::sleep(RETRY_DELAY).await;
    }
}
