//! The adapter for the balancers that read details: versions 0.2 and 0.3 of the ABI.

pub(super) mod endpoints;

use quorate_policy::Feature;
use quorate_types::member::Labels;
use quorate_types::routing::MetricReport;

/// The columns from which the adapter builds the guest's records.
pub(super) const FEATURES: [Feature; 8] = [
    Feature::Id,
    Feature::Weight,
    Feature::Capacity,
    Feature::Local,
    Feature::InFlight,
    Feature::TotalInFlight,
    Feature::LatencyUs,
    Feature::SuccessPpm,
];

pub(super) fn narrow(value: i64) -> u32 {
    u32::try_from(value.max(0)).unwrap_or(u32::MAX)
}

pub(super) fn metric_values(report: &MetricReport) -> Vec<(String, Option<f64>)> {
    report.values.iter().map(|(name, value)| (name.clone(), value.get())).collect()
}

/// Selects values by name. A replayed decision has the inputs that another policy asked for.
pub(super) fn named(all: &Labels, names: &[String]) -> Vec<(String, String)> {
    let wanted = all.iter().filter(|(name, _value)| names.contains(name));
    wanted.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Defines the adapter in a version's module. Each version has its own copy of the generated types,
/// and the functions `inputs`, `guest_work`, `decision` and `observation` for those that differ.
macro_rules! adapter {
    () => {
        use quorate_policy::{Fault, Outcome, Slot, Snapshot};
        use quorate_types::member::Labels;
        use quorate_types::replay::WorkKind;
        use quorate_types::routing::EndpointDetails;
        use wasmtime::component::{Component, InstancePre, ResourceAny};

        use self::balancing::GuestPool;
        use super::detailed::endpoints::{Change, EndpointCopy, Row, pairs};
        use super::detailed::{FEATURES, metric_values, narrow};
        use super::{
            BalancerAbi, DetailedAbi, Fitted, GuestResult, GuestStore, Lifecycle, Patch,
            PolicyFactory, RawDescriptor,
        };
        use crate::policy::state::PolicyState;

        pub(super) fn fit(pre: InstancePre<PolicyState>) -> Fitted<dyn BalancerAbi> {
            Ok(Box::new(PolicyPre::new(pre)?))
        }

        impl PolicyFactory<dyn BalancerAbi> for PolicyPre<PolicyState> {
            fn instantiate(
                &self,
                store: &mut GuestStore,
            ) -> wasmtime::Result<Box<dyn BalancerAbi>> {
                Ok(Box::new(Adapter {
                    policy: PolicyPre::instantiate(self, store)?,
                    inputs: Inputs::default(),
                    endpoints: EndpointCopy::default(),
                    staged: None,
                }))
            }

            fn component(&self) -> &Component {
                self.instance_pre().component()
            }
        }

        struct Adapter {
            policy: Policy,
            inputs: Inputs,
            endpoints: EndpointCopy,
            staged: Option<Change>,
        }

        impl Adapter {
            fn pool(&self) -> GuestPool<'_> {
                self.policy.quorate_balancer_balancing().pool()
            }
        }

        impl Lifecycle for Adapter {
            fn describe(&mut self, store: &mut GuestStore) -> wasmtime::Result<RawDescriptor> {
                let raw = self.policy.quorate_balancer_balancing().call_describe(store)?;
                let balancing::Descriptor { name, state_schema, reads_schemas } = raw;
                let features = FEATURES.map(|feature| feature.name().to_owned()).into();
                Ok(RawDescriptor { name, state_schema, reads_schemas, features, max_batch: 1 })
            }

            super::open_and_save!(balancing, pool);

            fn on_opened(
                &mut self,
                store: &mut GuestStore,
                pool: ResourceAny,
            ) -> GuestResult<ResourceAny> {
                self.inputs = inputs(self.pool().call_wanted_inputs(store, pool)?);
                self.inputs.headers.iter_mut().for_each(|name| name.make_ascii_lowercase());
                Ok(self.inputs.check().map(|()| pool))
            }
        }

        impl BalancerAbi for Adapter {
            fn replace(
                &mut self,
                _store: &mut GuestStore,
                _pool: ResourceAny,
                _revision: u64,
                slots: &[Slot],
                columns: &[i64],
            ) -> GuestResult<()> {
                self.endpoints.replace(slots, columns);
                Ok(Ok(()))
            }

            fn patch(
                &mut self,
                _store: &mut GuestStore,
                _pool: ResourceAny,
                (feature, slots, values): Patch<'_>,
            ) -> GuestResult<()> {
                self.endpoints.patch(usize::try_from(feature)?, slots, values);
                Ok(Ok(()))
            }

            fn pick(
                &mut self,
                _store: &mut GuestStore,
                _pool: ResourceAny,
                _key: u64,
                _cost: u32,
            ) -> wasmtime::Result<Option<Slot>> {
                unreachable!("a policy that reads details is asked with `decide`")
            }

            fn pick_batch(
                &mut self,
                _store: &mut GuestStore,
                _pool: ResourceAny,
                _first_key: u64,
                _count: u32,
            ) -> wasmtime::Result<Vec<Slot>> {
                unreachable!("a policy that reads details makes one pick at a time")
            }

            fn observe(
                &mut self,
                store: &mut GuestStore,
                pool: ResourceAny,
                ended: &[Observation],
            ) -> wasmtime::Result<()> {
                let ended: Vec<_> = ended.iter().map(observation).collect();
                self.pool().call_observe(store, pool, &ended)
            }

            fn detailed(&mut self) -> Option<&mut dyn DetailedAbi> {
                Some(self)
            }

            fn inputs(&self) -> Option<&Inputs> {
                Some(&self.inputs)
            }
        }

        impl DetailedAbi for Adapter {
            fn set_details(&mut self, details: &[(Slot, EndpointDetails)]) {
                for (slot, details) in details {
                    let identity = std::sync::Arc::clone(&details.identity);
                    let metrics = details.metrics.clone().filter(|_metrics| self.inputs.metrics);
                    self.endpoints.set_details(*slot, EndpointDetails { identity, metrics });
                }
            }

            fn set_entry_labels(&mut self, labels: &Labels) {
                self.endpoints.set_entry_labels(labels);
            }

            fn stage_changes(&mut self) -> Option<usize> {
                let (change, items) = self.endpoints.next_change()?;
                self.staged = Some(change);
                Some(items)
            }

            fn send_changes(
                &mut self,
                store: &mut GuestStore,
                pool: ResourceAny,
            ) -> wasmtime::Result<()> {
                match self.staged.take() {
                    Some(Change::Entry(labels)) => {
                        self.pool().call_set_entry_labels(store, pool, &labels)
                    }
                    Some(Change::Remove(slots)) => self.pool().call_remove(store, pool, &slots),
                    Some(Change::Put(slots)) => {
                        let rows = self.endpoints.rows(&slots);
                        self.pool().call_put(store, pool, &Vec::from_iter(rows.map(endpoint)))
                    }
                    Some(Change::Update(slots)) => {
                        let loads =
                            self.endpoints.rows(&slots).map(|(slot, row)| (slot, load(row)));
                        self.pool().call_update(store, pool, &Vec::from_iter(loads))
                    }
                    None => Ok(()),
                }
            }

            fn decide(
                &mut self,
                store: &mut GuestStore,
                pool: ResourceAny,
                work: &Work<'_>,
            ) -> wasmtime::Result<Decision> {
                let work = guest_work(work, &self.inputs);
                self.pool().call_pick(store, pool, &work).map(decision)
            }
        }

        fn load(row: &Row) -> balancing::Load {
            let [.., in_flight, total_in_flight, latency_us, success_ppm] = row.values;
            balancing::Load {
                in_flight: narrow(in_flight),
                total_in_flight: narrow(total_in_flight.max(in_flight)),
                latency_us: u64::try_from(latency_us).unwrap_or(0),
                success_ppm: narrow(success_ppm),
            }
        }

        fn endpoint((slot, row): (Slot, &Row)) -> balancing::Endpoint {
            let [id, weight, capacity, local, ..] = row.values;
            let EndpointDetails { identity, metrics } = &row.details;
            balancing::Endpoint {
                slot,
                id: id.cast_unsigned(),
                name: identity.name.clone(),
                labels: pairs(&identity.labels),
                node_labels: pairs(&identity.node_labels),
                weight: narrow(weight),
                capacity: narrow(capacity),
                local: local == 1,
                load: load(row),
                metrics: metrics.as_ref().map(|report| balancing::Report {
                    values: metric_values(report),
                    at_ms: report.at_ms,
                    stale: report.stale,
                }),
            }
        }

        const fn outcome(outcome: Outcome) -> balancing::Outcome {
            match outcome {
                Outcome::Ok => balancing::Outcome::Ok,
                Outcome::Error => balancing::Outcome::Error,
                Outcome::Timeout => balancing::Outcome::Timeout,
                Outcome::Refused => balancing::Outcome::Refused,
                Outcome::Unused => balancing::Outcome::Unused,
            }
        }

        const fn work_kind(kind: WorkKind) -> balancing::WorkKind {
            match kind {
                WorkKind::Call => balancing::WorkKind::Call,
                WorkKind::Task => balancing::WorkKind::Task,
            }
        }
    };
}
pub(super) use adapter;
