//! Configures wasmtime engines, each with a fixed-size instance pool and minimal features.

use std::time::Duration;

use wasmtime::component::Component;
use wasmtime::{
    Config, Engine, InstanceAllocationStrategy, OptLevel, PoolingAllocationConfig,
    RegallocAlgorithm, WasmFeatures,
};

use crate::error::{AdmitError, HostError};
use crate::inspect::Needs;
use crate::limits::{AgentLimits, PolicyLimits, ShapeLimits, Slice};
use crate::ticker::Ticker;
use crate::trap::reason;

/// Guest stack size. Deeper recursion traps.
const WASM_STACK_BYTES: usize = 512 << 10;

/// Agent fiber size: the guest stack, plus as much again for host functions.
const FIBER_BYTES: usize = 1 << 20;

/// Space for wasmtime's per-instance metadata (its default).
const INSTANCE_RECORD_BYTES: usize = 1 << 20;

/// Epoch period of policy engines. Fuel is the primary limit; ticks only drive the timeout.
pub(crate) const POLICY_TICK: Duration = Duration::from_millis(10);

/// Instrumentation compiled into guest code. Code only runs on engines with equal metering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Metering {
    /// Count executed instructions.
    pub(crate) fuel: bool,
    /// Check the epoch in loops.
    pub(crate) epoch: bool,
    /// Capture backtraces on traps.
    pub(crate) frames: bool,
}

impl Metering {
    pub(crate) fn of_policy(limits: &PolicyLimits) -> Self {
        // A failed policy is replaced within the same step, so skip the cost of a backtrace.
        Self { fuel: true, epoch: limits.net.is_some(), frames: false }
    }

    pub(crate) fn of_agent(limits: &AgentLimits) -> Self {
        let timed = matches!(limits.slice, Slice::Time(_));
        Self { fuel: !timed, epoch: timed, frames: true }
    }
}

pub(crate) fn policy(limits: &PolicyLimits) -> Result<Engine, HostError> {
    make(base(Metering::of_policy(limits)), &limits.shape)
}

pub(crate) fn agent(limits: &AgentLimits) -> Result<Engine, HostError> {
    let mut config = base(Metering::of_agent(limits));
    config.async_stack_size(FIBER_BYTES);
    make(config, &limits.shape)
}

/// Creates a compile-only engine. `quick` trades code speed for compile time.
pub(crate) fn compiling(metering: Metering, quick: bool) -> wasmtime::Result<Engine> {
    let mut config = base(metering);
    if quick {
        config
            .cranelift_opt_level(OptLevel::None)
            .cranelift_regalloc_algorithm(RegallocAlgorithm::SinglePass);
    }
    Engine::new(&config)
}

pub(crate) fn ticker(engine: &Engine, period: Option<Duration>) -> Option<Ticker> {
    period.map(|period| Ticker::new(engine, period))
}

fn make(mut config: Config, shape: &ShapeLimits) -> Result<Engine, HostError> {
    config.allocation_strategy(InstanceAllocationStrategy::Pooling(pool(shape)));
    let instances = shape.instances_max;
    Engine::new(&config).map_err(|error| HostError::Engine { instances, reason: reason(&error) })
}

fn base(metering: Metering) -> Config {
    let mut config = Config::new();
    config.consume_fuel(metering.fuel).epoch_interruption(metering.epoch);
    if !metering.frames {
        config.wasm_backtrace_max_frames(None);
    }
    config
        // A call costs 120 ns without component-model concurrency and 370 ns with it. Our worlds
        // only have plain functions, which host futures suspend on a fiber.
        .concurrency_support(false)
        // Compile on one core, leaving the others to consensus.
        .parallel_compilation(false)
        .max_wasm_stack(WASM_STACK_BYTES)
        .wasm_features(
            WasmFeatures::RELAXED_SIMD
                | WasmFeatures::THREADS
                | WasmFeatures::SHARED_EVERYTHING_THREADS
                | WasmFeatures::GC
                | WasmFeatures::FUNCTION_REFERENCES
                | WasmFeatures::EXCEPTIONS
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
        .total_memories(shape.instances_max.saturating_mul(shape.memories_max))
        .total_tables(shape.instances_max.saturating_mul(shape.tables_max))
        .total_stacks(shape.instances_max)
        .max_memory_size(shape.memory_bytes_max)
        .table_elements(usize::try_from(shape.table_elements_max).unwrap_or(usize::MAX))
        // Keep no warm slots, so that no component can see data left by another.
        .max_unused_warm_slots(0);
    pool
}

pub(crate) fn check_needs(component: &Component, shape: &ShapeLimits) -> Result<(), AdmitError> {
    let required = component.resources_required().ok_or(AdmitError::NeedsUnknown)?;
    let needs = Needs {
        memories: u64::from(required.num_memories),
        memory_pages: required.max_initial_memory_size.unwrap_or(0),
        tables: u64::from(required.num_tables),
        table_elements: required.max_initial_table_size.unwrap_or(0),
    };
    needs.check(shape)
}
