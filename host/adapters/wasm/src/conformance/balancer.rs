//! Conformance checks for balancers: each guarantee of the contract, and the fuel cost of calls.

pub(super) mod samples;

use quorate_policy::{Balancer, Feature, Inputs, Observation, Outcome, Slot, Snapshot, Work};
use quorate_types::Digest;
use quorate_types::text::error_chain;

use self::samples::{fill, slots_of, value};
use super::Check;
use super::policy::{
    CheckResult, SEED, SmokeTestError, Trial, check_costs, check_fuel, check_policy, open_as_node,
};
use crate::compile::subprocess::CompilerCommand;
use crate::error::HostError;
use crate::limits::{Class, PolicyLimits};
use crate::policy::balancer::{BalancerWorld, ComponentBalancer};
use crate::policy::host::{PolicyComponent, PolicyHost};

/// The typical pool size, for which the fuel budgets are set.
const SLOTS: usize = 100;
/// The largest pool size in the node's benchmarks.
const SLOTS_MAX: usize = 10_000;
/// The same for a policy that reads details, whose endpoints are each a hundred times as large.
const DETAILED_SLOTS_MAX: usize = 1_000;
const PICKS: u64 = 200;
const IN_FLIGHT: usize = 10;

/// Checks a balancer opened with `config`, which is UTF-8 JSON or empty.
pub fn check_balancer(component: &[u8], config: &[u8]) -> Result<Vec<Check>, HostError> {
    check_policy(component, config, Trial::<BalancerWorld>::describes, |trial| {
        let (largest, second_picks) = if trial.wanted_inputs().is_some() {
            (
                Check::of("1000 endpoints", trial.picks_from(DETAILED_SLOTS_MAX)),
                Check::of("endpoints skipped", trial.avoids_skipped_slots()),
            )
        } else {
            (
                Check::of("10000 endpoints", trial.picks_from(SLOTS_MAX)),
                Check::of("a batch", trial.batches()),
            )
        };

        vec![
            Check::of("no endpoints", trial.picks_from(0)),
            Check::of("1 endpoint", trial.picks_from(1)),
            largest,
            Check::of("endpoints removed", trial.skips_removed_slots()),
            Check::of("equal picks twice", trial.repeats()),
            second_picks,
            Check::of("save and restore", trial.restores_state()),
            Check::of("cost of a pick", trial.pick_cost()),
            Check::of("cost of the rest", trial.other_costs()),
            Check::of("memory", trial.memory()),
        ]
    })
}

/// Smoke-tests a policy under the limits of its class before a node activates it. The policy must
/// open, either restore or cleanly reject the active policy's state, and pick from changing pools.
///
/// # Errors
/// Returns a human-readable description of the failure.
pub fn smoke_test(
    component: &PolicyComponent,
    config: &[u8],
    prior: Option<&Snapshot>,
) -> Result<(), SmokeTestError> {
    component.try_out(|| smoke_test_once(component, config, prior))
}

fn smoke_test_once(
    component: &PolicyComponent,
    config: &[u8],
    prior: Option<&Snapshot>,
) -> Result<(), SmokeTestError> {
    let mut policy = open_as_node(component, config, prior)?;
    let usual = slots_of(SLOTS);
    let others: Vec<Slot> = usual.iter().map(|slot| slot + 1).collect();
    for slots in [&usual[..], &others[..1], &[]] {
        fill(&mut policy, slots)?;
        run_picks(&mut policy, 0)?;
    }
    policy.save().map(drop).map_err(|fault| error_chain(&fault).into())
}

/// Returns the highest fuel cost among sample picks from a typical pool. Deterministic.
///
/// # Errors
/// Returns a human-readable message if the component cannot run.
pub fn pick_fuel(component: &[u8]) -> Result<u64, String> {
    let host = PolicyHost::new(PolicyLimits::trial(), None).map_err(|error| error_chain(&error))?;
    let admitted = host.admit(component).map_err(|error| error_chain(&error))?;
    let mut policy = admitted.open(b"", SEED).map_err(|error| error_chain(&error))?;
    fill(&mut policy, &slots_of(SLOTS))?;
    Ok(run_picks(&mut policy, 0)?.fuel_max)
}

/// Returns a digest of sample picks from a typical pool and their fuel cost.
pub(super) fn answers(
    component: &[u8],
    config: &[u8],
    compiler: CompilerCommand,
) -> Result<Digest, String> {
    let host = PolicyHost::new(PolicyLimits::trial(), None).map_err(|error| error_chain(&error))?;
    let host = host.with_compiler_subprocess(compiler);
    let admitted = host.admit(component).map_err(|error| error_chain(&error))?;
    let mut policy = admitted.open(config, SEED).map_err(|error| error_chain(&error))?;
    fill(&mut policy, &slots_of(SLOTS))?;
    let PickRun { picked, fuel, .. } = run_picks(&mut policy, 0)?;
    Ok(Digest::of(format!("{picked:?} {fuel}").as_bytes()))
}

impl Trial<'_, BalancerWorld> {
    fn describes(&self) -> String {
        let descriptor = self.component.descriptor();
        let wants = match self.wanted_inputs() {
            Some(inputs) => describe_inputs(&inputs),
            None if descriptor.features.is_empty() => "no features".to_owned(),
            None => Vec::from_iter(descriptor.features.iter().map(|it| it.name())).join(", "),
        };
        format!("a balancer that imports types alone; `{}`, which wants {wants}", descriptor.name)
    }

    /// The optional inputs of a policy that reads details, if it opens.
    fn wanted_inputs(&self) -> Option<Inputs> {
        self.open().ok()?.inputs().cloned()
    }

    /// Sends the changes of the endpoints to a policy that reads details, and checks each call.
    fn send_changes(&self, policy: &mut ComponentBalancer) -> Result<(), String> {
        while let Some(items) = policy.send_next_change().map_err(|fault| error_chain(&fault))? {
            let allowed = self.limits.fuel_for_items(items);
            check_fuel("`put`, `update` or `remove` is too slow", policy.fuel_used(), allowed)?;
        }
        Ok(())
    }

    fn filled(&self, slots: usize) -> Result<ComponentBalancer, String> {
        let mut policy = self.open()?;
        fill(&mut policy, &slots_of(slots))?;
        Ok(policy)
    }

    /// `ComponentBalancer` already rejects picks outside the pool.
    fn picks_from(&self, slots: usize) -> CheckResult {
        let mut policy = self.filled(slots)?;
        let used = policy.fuel_used();
        let values = slots.saturating_mul(policy.describe().features.len() + 1);
        check_fuel("`replace` is too slow", used, self.limits.fuel_for_items(values))?;
        self.send_changes(&mut policy)?;

        let run = run_picks(&mut policy, 0)?;
        run.check_cost(self.too_slow(), &self.limits, slots)?;
        let found = format!("{} picks, each from the pool", run.picked.len());
        Ok(match run.declined {
            declined if declined > 0 && slots > 0 => format!("{found}; {declined} declined"),
            _ => found,
        })
    }

    fn skips_removed_slots(&self) -> CheckResult {
        let all = slots_of(SLOTS);
        let mut policy = self.filled(SLOTS)?;
        let in_flight = picked(&mut policy)?;
        if let Some(feature) = changing_feature(&policy) {
            let values: Vec<i64> = all.iter().map(|slot| value(feature, slot / 3)).collect();
            policy.patch(feature, &all, &values).map_err(|fault| error_chain(&fault))?;
        }
        self.send_changes(&mut policy)?;

        let half: Vec<Slot> = all.iter().copied().filter(|slot| slot % 2 == 1).collect();
        fill(&mut policy, &half)?;
        self.send_changes(&mut policy)?;
        // Some of these have left the pool.
        policy.observe(&ended(&in_flight, 0)).map_err(|fault| error_chain(&fault))?;
        let run = run_picks(&mut policy, PICKS)?;
        let removed = all.len() - half.len();
        Ok(format!("{removed} of {SLOTS} removed, and not in {} picks since", run.picked.len()))
    }

    /// Asks again without the first choice, and then without any, as a node does after refusals.
    /// `ComponentBalancer` already rejects a pick of a skipped slot.
    fn avoids_skipped_slots(&self) -> CheckResult {
        let all = slots_of(SLOTS);
        let mut policy = self.filled(SLOTS)?;
        let mut second_picks = 0;
        for key in 0..PICKS / 10 {
            let work = samples::work(key, policy.inputs());
            let mut choose = |skip: &[Slot]| {
                let work = Work { skip, ..work.clone() };
                policy.choose(key, &work).map_err(|fault| error_chain(&fault))
            };

            let first = choose(&[])?;
            second_picks += choose(first.as_slice())?.iter().count();
            choose(&all)?;
        }
        Ok(format!("{second_picks} second picks, none of an endpoint in `skip`"))
    }

    fn repeats(&self) -> CheckResult {
        let once = run_picks(&mut self.filled(SLOTS)?, 0)?;
        let twice = run_picks(&mut self.filled(SLOTS)?, 0)?;
        same(&once.picked, &twice.picked)?;
        if once.fuel != twice.fuel {
            return Err(format!("equal picks took {} fuel, then {}", once.fuel, twice.fuel));
        }
        Ok(format!("{} picks, for equal fuel", once.picked.len()))
    }

    fn batches(&self) -> CheckResult {
        let (mut one, mut other) = (self.filled(SLOTS)?, self.filled(SLOTS)?);
        let (single, mut batch) = (picked(&mut one)?, Vec::new());
        let count = u32::try_from(PICKS).unwrap_or(u32::MAX);
        other.pick_batch(0, count, &mut batch).map_err(|fault| error_chain(&fault))?;
        same(&single, &batch)?;
        Ok(format!("{count} at once are the same as one by one"))
    }

    /// A restored instance must make the same picks as the instance that saved the state.
    fn restores_state(&self) -> CheckResult {
        let mut old = self.filled(SLOTS)?;
        run_picks(&mut old, 0)?;
        let saved = old.save().map_err(|fault| error_chain(&fault))?;
        self.check_schema(&saved)?;
        let restored = self.component.restore(self.config, SEED, &saved);
        let mut new = restored.map_err(|error| error_chain(&error))?;
        fill(&mut new, &slots_of(SLOTS))?;
        fill(&mut old, &slots_of(SLOTS))?;
        same(&run_picks(&mut old, PICKS)?.picked, &run_picks(&mut new, PICKS)?.picked)?;
        Ok(format!("{} bytes of state, and {PICKS} equal picks since", saved.body.len()))
    }

    fn pick_cost(&self) -> CheckResult {
        let run = run_picks(&mut self.filled(SLOTS)?, 0)?;
        let found = run.check_cost(self.too_slow(), &self.limits, SLOTS)?;
        let hot = run.budget(&PolicyLimits::hot(), SLOTS);
        Ok(match self.class {
            Class::Hot => found,
            Class::Interpreted => format!("{found}, and {hot} in a hot slot"),
        })
    }

    /// Checks the budgets of calls other than `pick`, and reports the one closest to its limit.
    fn other_costs(&self) -> CheckResult {
        let slots = slots_of(SLOTS);
        let mut policy = self.filled(SLOTS)?;
        let mut costs = Vec::new();
        // A policy that reads details has no `patch`.
        if let Some(feature) = changing_feature(&policy).filter(|_| policy.inputs().is_none()) {
            let values: Vec<i64> = slots.iter().map(|slot| value(feature, *slot)).collect();
            policy.patch(feature, &slots, &values).map_err(|fault| error_chain(&fault))?;
            costs.push(("patch", policy.fuel_used(), self.limits.fuel_for_items(SLOTS)));
        }
        let in_flight = picked(&mut policy)?;
        policy.observe(&ended(&in_flight, 0)).map_err(|fault| error_chain(&fault))?;
        let allowed = self.limits.fuel_for_observations(in_flight.len());
        costs.push(("observe", policy.fuel_used(), allowed));
        let saved = policy.save().map_err(|fault| error_chain(&fault))?;
        costs.push(("save", policy.fuel_used(), self.limits.open_fuel));
        let restored = self.component.restore(self.config, SEED, &saved);
        let restored = restored.map_err(|error| error_chain(&error))?;
        costs.push(("restore", restored.fuel_used(), self.limits.open_fuel));
        check_costs(costs)
    }

    const fn too_slow(&self) -> &'static str {
        match self.class {
            Class::Hot => "too slow for a hot slot",
            Class::Interpreted => "too slow, also for its class",
        }
    }

    fn memory(&self) -> CheckResult {
        let slots = if self.wanted_inputs().is_some() { DETAILED_SLOTS_MAX } else { SLOTS_MAX };
        let mut policy = self.filled(slots)?;
        run_picks(&mut policy, 0)?;
        let (kib, limit) = (policy.memory_bytes() >> 10, self.limits.shape.memory_bytes_max >> 10);
        let found = format!("{kib} KiB with {slots} endpoints, where {limit} are allowed");
        if kib > limit { Err(found) } else { Ok(found) }
    }
}

fn describe_inputs(inputs: &Inputs) -> String {
    let Inputs { metrics, labels, headers, attributes, prefix_blocks, block_bytes, .. } = inputs;
    let mut parts = vec!["the endpoints' names, labels and load".to_owned()];
    parts.extend(metrics.then(|| "metrics".to_owned()));
    parts.extend(labels.iter().map(|name| format!("the label `{name}`")));
    parts.extend(headers.iter().map(|name| format!("the header `{name}`")));
    parts.extend(attributes.iter().map(|name| format!("the attribute `{name}`")));
    if *prefix_blocks > 0 {
        parts.push(format!("hashes of {prefix_blocks} blocks of {block_bytes} bytes"));
    }
    parts.join(", ")
}

/// One of the policy's columns that changes while an endpoint stays in the pool.
fn changing_feature(policy: &ComponentBalancer) -> Option<Feature> {
    match policy.inputs() {
        Some(_inputs) => Some(Feature::InFlight),
        None => policy.describe().features.iter().copied().find(|it| *it != Feature::Id),
    }
}

fn picked(policy: &mut ComponentBalancer) -> Result<Vec<Slot>, String> {
    let pick = |key| {
        let work = samples::work(key, policy.inputs());
        policy.choose(key, &work).map_err(|fault| error_chain(&fault))
    };
    let picked: Result<Vec<Option<Slot>>, String> = (0..PICKS).map(pick).collect();
    Ok(picked?.into_iter().flatten().collect())
}

#[derive(Default)]
struct PickRun {
    picked: Vec<Slot>,
    /// The picks that chose no endpoint.
    declined: u64,
    fuel: u64,
    fuel_max: u64,
    /// For a policy that reads details, the items of the pick that took `fuel_max`.
    costliest_items: Option<usize>,
}

impl PickRun {
    /// The reserve pays for rare, costly picks, as long as the average is within the budget.
    fn check_cost(&self, message: &str, limits: &PolicyLimits, slots: usize) -> CheckResult {
        let budget = self.budget(limits, slots);
        if self.fuel_max <= budget {
            return check_fuel(message, self.fuel_max, budget);
        }

        let average = check_fuel(message, self.fuel / PICKS, budget)?;
        check_fuel(message, self.fuel_max, budget.saturating_add(limits.reserve_fuel))?;
        Ok(format!("on average {average}"))
    }

    /// The fuel that these limits allow for the costliest pick.
    fn budget(&self, limits: &PolicyLimits, slots: usize) -> u64 {
        match self.costliest_items {
            Some(items) => limits.fuel_for_items(items),
            None => limits.fuel_for_picks(1, slots),
        }
    }
}

/// Makes picks with several in flight at a time, and reports each outcome to the policy.
fn run_picks(policy: &mut ComponentBalancer, first_key: u64) -> Result<PickRun, String> {
    let mut run = PickRun::default();
    let mut in_flight = Vec::new();
    let last_key = first_key + PICKS - 1;
    for key in first_key..=last_key {
        let work = samples::work(key, policy.inputs());
        match policy.choose(key, &work).map_err(|fault| error_chain(&fault))? {
            Some(slot) => in_flight.push(slot),
            None => run.declined += 1,
        }

        let fuel = policy.fuel_used();
        run.fuel += fuel;
        if fuel > run.fuel_max {
            run.fuel_max = fuel;
            run.costliest_items = policy.inputs().map(|_inputs| policy.items_of_pick(&work));
        }

        if in_flight.len() == IN_FLIGHT || key == last_key && !in_flight.is_empty() {
            policy.observe(&ended(&in_flight, key)).map_err(|fault| error_chain(&fault))?;
            run.picked.append(&mut in_flight);
        }
    }
    Ok(run)
}

fn ended(slots: &[Slot], key: u64) -> Vec<Observation> {
    let latency_us = 100 + key;
    let end = |slot: &Slot| Observation::new(*slot, latency_us, Outcome::Ok);
    slots.iter().map(end).collect()
}

fn same(left: &[Slot], right: &[Slot]) -> Result<(), String> {
    let differ = (1..).zip(left.iter().zip(right)).find(|(_nth, (one, other))| one != other);
    match differ {
        Some((nth, (one, other))) => {
            Err(format!("pick {nth} was slot {one}, and slot {other} the second time"))
        }
        None if left.len() != right.len() => {
            Err(format!("{} picks, and {} the second time", left.len(), right.len()))
        }
        None => Ok(()),
    }
}
