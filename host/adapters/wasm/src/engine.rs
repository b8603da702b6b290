//! Configures wasmtime engines, each with minimal features and its own allocation of instances.

use std::time::Duration;

use wasmtime::{
    Config, Engine, InstanceAllocationStrategy, OptLevel, PoolingAllocationConfig,
    RegallocAlgorithm, WasmFeatures,
};

use crate::compile::code::Code;
use crate::error::{AdmitError, HostError};
use crate::inspect::Needs;
use crate::limits::{
    AGENT_STACK_BYTES, AgentLimits, MEMORY_BYTES_MAX, PolicyLimits, ShapeLimits, Slice,
};
use crate::memory::allocation::{Allocation, ProcessLimits};
use crate::ticker::Ticker;
use crate::trap::reason;

/// A policy's stack, which is part of its caller's. Deeper recursion traps.
const POLICY_STACK_BYTES: usize = 512 << 10;

/// The part of an agent's fiber that is left for host functions.
const HOST_STACK_BYTES: usize = 512 << 10;

/// The part of a pooled stack that stays in memory between two instances.
const STACK_RESIDENT_BYTES: usize = 32 << 10;

/// Space for wasmtime's per-instance metadata (its default).
const INSTANCE_RECORD_BYTES: usize = 1 << 20;

/// With bounds checks, a linear memory moves once it has grown by this much.
const GROWTH_BYTES: u64 = 16 << 20;

/// With bounds checks, a guard region of one page lets the compiler merge nearby checks.
const GUARD_BYTES: u64 = 64 << 10;

/// The proposals that only agents get. They need a garbage-collected heap, and a collection costs no
/// fuel, so nothing would bound the time of a policy's decision.
const AGENT_FEATURES: WasmFeatures = WasmFeatures::EXCEPTIONS
    .union(WasmFeatures::FUNCTION_REFERENCES)
    .union(WasmFeatures::GC)
    .union(WasmFeatures::GC_TYPES);

/// Epoch period of policy engines. Fuel is the primary limit; ticks only drive the timeout.
pub(crate) const POLICY_TICK: Duration = Duration::from_millis(10);

/// Instrumentation compiled into guest code. Code only runs on engines with equal metering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Metering {
    /// Count executed instructions.
    pub(crate) fuel: bool,
    /// Check the epoch in loops.
    pub(crate) epoch: bool,
    /// Support exceptions and WasmGC, which both walk the stack, and capture backtraces on traps.
    pub(crate) unwind: bool,
    /// Check the bounds of memory accesses, instead of relying on reserved address space.
    pub(crate) bounds: bool,
}

impl Metering {
    fn of_policy(limits: &PolicyLimits) -> Self {
        // A failed policy is replaced within the same step, so skip the cost of a backtrace.
        Self { fuel: true, epoch: limits.net.is_some(), unwind: false, bounds: false }
    }

    fn of_agent(limits: &AgentLimits) -> Self {
        let timed = matches!(limits.slice, Slice::Time(_));
        Self { fuel: !timed, epoch: timed, unwind: true, bounds: false }
    }
}

pub(crate) fn policy(limits: &PolicyLimits) -> Result<(Engine, Metering), HostError> {
    make(Metering::of_policy(limits), &limits.shape, POLICY_STACK_BYTES)
}

pub(crate) fn agent(limits: &AgentLimits) -> Result<(Engine, Metering), HostError> {
    make(Metering::of_agent(limits), &limits.shape, AGENT_STACK_BYTES)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CompileMode {
    Serial,
    Parallel,
    /// Parallel and much quicker, for code that only describes itself.
    Unoptimized,
}

/// Creates a compile-only engine.
pub(crate) fn compiling(metering: Metering, mode: CompileMode) -> wasmtime::Result<Engine> {
    let mut config = base(metering);
    config.parallel_compilation(mode != CompileMode::Serial);
    if mode == CompileMode::Unoptimized {
        config
            .cranelift_opt_level(OptLevel::None)
            .cranelift_regalloc_algorithm(RegallocAlgorithm::SinglePass);
    }
    Engine::new(&config)
}

pub(crate) fn ticker(engine: &Engine, period: Option<Duration>) -> Option<Ticker> {
    period.map(|period| Ticker::new(engine, period))
}

/// Creates an engine, and returns it with the metering that its code needs.
fn make(
    metering: Metering,
    shape: &ShapeLimits,
    stack_bytes: usize,
) -> Result<(Engine, Metering), HostError> {
    let running = |metering| {
        let mut config = base(metering);
        config.max_wasm_stack(stack_bytes).async_stack_size(stack_bytes + HOST_STACK_BYTES);
        config
    };

    let instances = shape.instances_max;
    let mut allocation = ProcessLimits::current().allocation(shape);
    if allocation == Allocation::Pooled {
        let mut config = running(metering);
        config.allocation_strategy(InstanceAllocationStrategy::Pooling(pool(shape)));
        // Returns the pages of a deep recursion, which the pool would otherwise keep for good.
        config.async_stack_zeroing(true);
        match Engine::new(&config) {
            Ok(engine) => return Ok((engine, metering)),
            Err(error) => {
                tracing::warn!(
                    instances,
                    reason = reason(&error),
                    "cannot reserve an instance pool"
                );
                allocation = Allocation::Compact;
            }
        }
    }
    let metering = Metering { bounds: allocation == Allocation::Compact, ..metering };
    if metering.bounds {
        tracing::info!(instances, "address space is limited; plugins run with bounds checks");
    }
    let engine = Engine::new(&running(metering));
    Ok((engine.map_err(|error| HostError::Engine { instances, reason: reason(&error) })?, metering))
}

fn base(metering: Metering) -> Config {
    let mut config = Config::new();
    config.consume_fuel(metering.fuel).epoch_interruption(metering.epoch);
    if !metering.unwind {
        config.wasm_backtrace_max_frames(None);
    }
    if metering.bounds {
        config
            .memory_reservation(0)
            .memory_reservation_for_growth(GROWTH_BYTES)
            .memory_guard_size(GUARD_BYTES);
    }
    config
        // A call costs 120 ns without component-model concurrency and 370 ns with it. Our worlds
        // only have plain functions, which host futures suspend on a fiber.
        .concurrency_support(false)
        // Compile on one core, leaving the others to consensus.
        .parallel_compilation(false)
        .wasm_features(AGENT_FEATURES, metering.unwind)
        .wasm_features(
            WasmFeatures::RELAXED_SIMD
                | WasmFeatures::THREADS
                | WasmFeatures::SHARED_EVERYTHING_THREADS
                | WasmFeatures::LEGACY_EXCEPTIONS
                | WasmFeatures::STACK_SWITCHING
                | WasmFeatures::MEMORY64
                | WasmFeatures::WIDE_ARITHMETIC
                | WasmFeatures::CUSTOM_PAGE_SIZES,
            false,
        );
    config
}

fn pool(shape: &ShapeLimits) -> PoolingAllocationConfig {
    let mut pool = PoolingAllocationConfig::new();
    pool.total_component_instances(shape.instances_max)
        .max_component_instance_size(INSTANCE_RECORD_BYTES)
        .max_core_instance_size(INSTANCE_RECORD_BYTES)
        .max_core_instances_per_component(shape.core_instances_max)
        .max_memories_per_component(shape.memories_max)
        .max_tables_per_component(shape.tables_max)
        .max_memories_per_module(shape.memories_max)
        .max_tables_per_module(shape.tables_max)
        .total_core_instances(shape.instances_max.saturating_mul(shape.core_instances_max))
        // A garbage-collected heap takes one of these slots too. Few instances need all of theirs,
        // and one that finds none free is refused like any other in a full pool.
        .total_memories(shape.instances_max.saturating_mul(shape.memories_max))
        .total_tables(shape.instances_max.saturating_mul(shape.tables_max))
        .total_stacks(shape.instances_max)
        .async_stack_keep_resident(STACK_RESIDENT_BYTES)
        .total_gc_heaps(shape.instances_max)
        // A slot has this much address space anyway, and each instance has a limiter.
        .max_memory_size(MEMORY_BYTES_MAX)
        .table_elements(usize::try_from(shape.table_elements_max).unwrap_or(usize::MAX))
        // Keep no warm slots, so that no component can see data left by another.
        .max_unused_warm_slots(0);
    pool
}

pub(crate) fn check_needs(code: &Code, shape: &ShapeLimits) -> Result<(), AdmitError> {
    let required = match code {
        Code::Component(component) => {
            component.resources_required().ok_or(AdmitError::NeedsUnknown)?
        }
        Code::Module(module) => module.resources_required(),
    };
    let needs = Needs {
        memories: u64::from(required.num_memories),
        memory_pages: required.max_initial_memory_size.unwrap_or(0),
        tables: u64::from(required.num_tables),
        table_elements: required.max_initial_table_size.unwrap_or(0),
    };
    needs.check(shape)
}

#[cfg(test)]
mod tests {
    use quorate_policy::Balancer as _;

    use super::*;
    use crate::{PolicyHost, builtin};

    #[test]
    fn pool_larger_than_the_address_space_is_replaced_by_bounds_checks() {
        let mut limits = PolicyLimits::simulated();
        limits.shape.instances_max = 1 << 20;
        assert!(policy(&limits).expect("an engine").1.bounds);
        let host = PolicyHost::new(limits, None).expect("a host");
        let component = host.admit(builtin::find("round-robin").expect("built in").bytes);
        let mut balancer = component.expect("admitted").open(b"", 1).expect("opened");
        // The table is large enough to make the memory grow.
        let slots: Vec<u32> = (5..100_000).collect();
        balancer.replace(1, &slots, &[]).expect("a table");
        assert!(balancer.pick(0, 1).expect("a pick").is_some_and(|slot| slots.contains(&slot)));
    }
}
