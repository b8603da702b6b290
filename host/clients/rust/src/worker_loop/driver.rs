//! Executes the core's orders: it starts the functions, and leaves the rest to the network.

use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use quorate_types::http::Registered;
use quorate_worker::{Config, Event, Fault, Functions, JobId, Mismatch, Service, Start};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::core::{Core, Order, Port};
use super::network::{Network, Orders};
use crate::client::Client;
use crate::error::ClientError;

/// The limits of the time that a node gets for a request.
const TRY_TIMEOUT: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// Runs a job's function in the background, within [`Port::run`].
pub(crate) type Starter = Box<dyn Fn(Start, Port) + Send + Sync>;
pub(super) type Verdict = (JobId, Result<(), Mismatch>);

/// A core with its driver, which stops when this is dropped.
pub(crate) struct Running {
    pub(crate) core: Arc<Core>,
    /// The latest registration.
    pub(crate) registered: watch::Receiver<Option<Registered>>,
    /// The checks that the caller has started bound their number.
    pub(super) verdicts: mpsc::UnboundedReceiver<Verdict>,
    pub(super) driver: JoinSet<Result<(), ClientError>>,
}

impl Running {
    pub(crate) fn start(
        client: Client,
        functions: Functions,
        service: Option<Service>,
        starter: Starter,
    ) -> Self {
        let core = Core::new(Config {
            urls: client.nodes().iter().map(ToString::to_string).collect(),
            functions,
            service,
            // Another node gets the other half.
            timeout: (client.0.timeout / 2).clamp(TRY_TIMEOUT.0, TRY_TIMEOUT.1),
            unique: client.new_trace_id().0,
        });
        let (on_registered, registered) = watch::channel(None);
        let (on_verdict, verdicts) = mpsc::unbounded_channel();

        let driver = Driver { core: Arc::clone(&core), starter, on_registered, on_verdict };
        // On a thread of the runtime, the driver needs no wake-up from the one that polls the sockets.
        Self { core, registered, verdicts, driver: JoinSet::from_iter([driver.run(client)]) }
    }

    /// Drains at the first of `stops`, and leaves at the second.
    pub(crate) async fn serve(mut self, stops: impl Stream<Item = ()>) -> Result<(), ClientError> {
        let mut stops = pin!(stops);
        loop {
            tokio::select! {
                outcome = exited(&mut self.driver) => return outcome,
                Some(()) = stops.next() => self.core.with(|worker, _now| worker.stop()),
            }
        }
    }
}

pub(super) async fn exited(
    driver: &mut JoinSet<Result<(), ClientError>>,
) -> Result<(), ClientError> {
    match driver.join_next().await {
        Some(Ok(outcome)) => outcome,
        Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        Some(Err(_)) | None => Ok(()),
    }
}

struct Driver {
    core: Arc<Core>,
    starter: Starter,
    on_registered: watch::Sender<Option<Registered>>,
    on_verdict: mpsc::UnboundedSender<Verdict>,
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.core.stop_functions();
    }
}

impl Driver {
    async fn run(self, client: Client) -> Result<(), ClientError> {
        let mut network = Network::new(client, Arc::clone(&self.core));

        network.run(|| self.next_orders()).await.map_err(|fault| {
            if let Fault::Refused(problem) = fault {
                return ClientError::Refused(problem);
            }
            network.into_unusable().unwrap_or_else(|| ClientError::Setup(fault.to_string().into()))
        })
    }

    /// Executes the orders that are not the network's. Breaks once the worker has exited.
    fn next_orders(&self) -> ControlFlow<Result<(), Fault>, Orders> {
        let (orders, transmits, wake_at) = self.core.take_orders();
        let mut transfers = Vec::new();

        for order in orders {
            let event = match order {
                Order::Start(start, signals) => {
                    let port = Port::new(Arc::clone(&self.core), start.job, signals);
                    (self.starter)(start, port);
                    continue;
                }
                Order::Other(event) => event,
            };

            match event {
                Event::Fetch(..) | Event::Store(..) | Event::CancelTransfer(_) => {
                    transfers.push(event)
                }
                Event::Log(line) => crate::log::write(line),
                Event::Registered(agent) => drop(self.on_registered.send_replace(Some(agent))),
                Event::Checked(job, verdict) => drop(self.on_verdict.send((job, verdict))),
                Event::Exited(outcome) => return ControlFlow::Break(outcome),
                Event::Start(_)
                | Event::Stop(_)
                | Event::Wake(..)
                | Event::Probe(_)
                | Event::Changed(_) => {
                    unreachable!("the core's lock covers the news for functions")
                }
            }
        }
        ControlFlow::Continue(Orders { transmits, transfers, wake_at })
    }
}
