//! An external worker that takes leases, and leaves each attempt to its workload.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::rng::Rng;
use quorate_types::view::LeaseGrant;
use quorate_types::{Reply, Request, RequestError};

use super::workers::external_spec;
use super::{Api, TIMEOUT_MS};
use crate::runtime::SimRuntime;

const WAIT_MS: u64 = 1_000;

pub(super) async fn pause(rng: &mut Rng, ms_max: u64) {
    SimRuntime::sleep(Duration::from_millis(1 + rng.below(ms_max))).await;
}

pub(super) struct Worker {
    pub(super) name: &'static str,
    pub(super) capability: &'static str,
    pub(super) slots: u32,
    /// Starts an attempt in the background.
    pub(super) perform: fn(Api, Rng, LeaseGrant),
}

impl Worker {
    /// Runs the worker until the run ends.
    pub(super) async fn run(self, api: Api, mut rng: Rng) {
        loop {
            self.poll(&api, &mut rng).await;
            pause(&mut rng, 400).await;
        }
    }

    /// Registers, and takes leases until the registration ends or the worker restarts. Its attempts
    /// continue after that, with tokens that become stale.
    async fn poll(&self, api: &Api, rng: &mut Rng) -> Option<()> {
        let Self { name, capability, slots, perform } = *self;
        let mut endpoint = api.any(rng)?;
        let register = Request::Register(external_spec(name, endpoint.node, &[capability], slots));
        let Ok(Reply::Registered(agent, incarnation)) =
            api.request(&endpoint, "register", register, TIMEOUT_MS).await?
        else {
            return None;
        };
        // A node that has not seen this worker poll sends all its leases again.
        let mut started = BTreeSet::new();
        while api.is_over() || !rng.bernoulli(10_000) {
            let take =
                Request::Take { agent, incarnation, max: slots, wait_ms: WAIT_MS, holding: None };
            match api.request(&endpoint, "take", take, WAIT_MS + TIMEOUT_MS).await {
                Some(Ok(Reply::Leases(grants))) => {
                    let is_new = |it: &LeaseGrant| started.insert((it.lease.task, it.lease.token));
                    for grant in grants.into_iter().filter(is_new) {
                        perform(api.clone(), rng.fork(), grant);
                    }
                }
                Some(Ok(_) | Err(RequestError::Conflict(_) | RequestError::NotFound(_))) => {
                    return None;
                }
                Some(Err(_)) | None => {
                    pause(rng, 400).await;
                    endpoint = api.any(rng)?;
                }
            }
            pause(rng, 10).await;
        }
        Some(())
    }
}
