//! Resource limits for components, each with its derivation.
//!
//! Fuel is wasmtime's instruction count. For a Rust policy, a power-of-two-choices pick measured
//! 138 and a scan of 100 endpoints 5,257, at every optimization level.

use std::time::Duration;

/// Limits on a component's size and on its instances. An instance pool is fixed when its engine is
/// created, so each limit class has its own engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShapeLimits {
    /// Size of the whole component.
    pub component_bytes_max: usize,
    /// Size of one function body. Compile time is superlinear in this size.
    pub function_bytes_max: usize,
    /// Sum of the squared function body sizes, in bytes², which bounds compile time.
    pub compile_cost_max: u64,
    /// Size of linear memory at the start. A policy's memory cannot grow beyond it either.
    pub memory_bytes_max: usize,
    /// Elements of one table.
    pub table_elements_max: u32,
    /// Linear memories in one component.
    pub memories_max: u32,
    /// Tables in one component.
    pub tables_max: u32,
    /// Core instances in one component. wit-component creates three if there are imports.
    pub core_instances_max: u32,
    /// Concurrent instances per engine.
    pub instances_max: u32,
    /// Whether to reserve all instances in advance, where the process has the address space. A pool
    /// creates instances faster. Without one, the caller must keep to `instances_max`.
    pub pooled: bool,
    /// Compile timeout. Measured in CPU time when compiling in a subprocess.
    pub compile_time_max: Duration,
}

/// Compile timeout for components that embed a runtime. Go takes about a second per megabyte on a
/// fast machine, and four on a slow, busy one.
const COMPILE_TIME_MAX: Duration = Duration::from_secs(360);

/// Compile timeout for other components. [`COMPILE_COST_MAX`] allows about 13 s on an idle machine,
/// and a loaded machine has been measured to take three times as long.
pub(crate) const COMPILE_TIME_HOT_MAX: Duration = Duration::from_secs(60);

/// A component's limit class. Each class has its own engines and instance pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Rust, C and JavaScript.
    Hot,
    /// A component that embeds an interpreter and its libraries, such as Python. Calls are a few
    /// hundred times slower, and compiling takes up to half a minute.
    Interpreted,
}

impl ShapeLimits {
    /// Raises the limits to about 1.5 times what CPython needs as built by componentize-py: 18 MB,
    /// a function of 426,843 bytes, and a compile cost of 2.4e11 bytes².
    const fn interpreted(mut self, memory_bytes_max: usize) -> Self {
        self.component_bytes_max = 32 << 20;
        self.function_bytes_max = 640 << 10;
        self.compile_cost_max = 360_000_000_000;
        self.memory_bytes_max = memory_bytes_max;
        // Go has a table element for each function.
        self.table_elements_max = 65_536;
        self.tables_max = 16;
        self.core_instances_max = 128;
        self.instances_max = 64;
        // Starting an interpreter takes far longer than mapping its memory.
        self.pooled = false;
        self.compile_time_max = COMPILE_TIME_MAX;
        self
    }

    /// Fits one or two copies of a JavaScript engine (11 modules, 3 memories) or Python (18 MiB, 38
    /// modules, a function of 427 kB).
    const fn trial() -> Self {
        Self {
            component_bytes_max: 64 << 20,
            function_bytes_max: usize::MAX,
            compile_cost_max: u64::MAX,
            memory_bytes_max: 256 << 20,
            table_elements_max: 65_536,
            memories_max: 16,
            tables_max: 64,
            core_instances_max: 256,
            instances_max: 8,
            pooled: false,
            compile_time_max: Duration::from_secs(300),
        }
    }
}

/// Size limit for a function body. The largest in a built-in plugin has 12,844 bytes (the code
/// indexer), and a test keeps all of them below a quarter of the limit.
pub const FUNCTION_BYTES_MAX: usize = 64 << 10;

/// Compile cost limit in bytes². The worst known bodies (chains of loops) take 1.2–2 ns per byte²
/// in a development build: 2.3 s for 43 kB and 8.9 s for 86 kB. The limit thus equals about 13 s on
/// one core, two maximum-size bodies, or 30 times the code indexer, so abandoned compiles end soon.
const COMPILE_COST_MAX: u64 = 1 << 33;

/// Linear memories per component. QuickJS uses one and declares two more that stay empty.
const MEMORIES_MAX: u32 = 3;

/// Core instances per component. QuickJS has 11 modules, and wit-component adds glue modules.
const CORE_INSTANCES_MAX: u32 = 32;

/// Limits for a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyLimits {
    /// Size and instance pool limits.
    pub shape: ShapeLimits,
    /// Base fuel for one pick.
    pub pick_fuel: u64,
    /// Additional fuel per pick for each slot in the pool: ten times the cost of a scan.
    pub slot_fuel: u64,
    /// Base fuel for a call other than a pick.
    pub bulk_fuel: u64,
    /// Additional fuel for each item passed to such a call.
    pub item_fuel: u64,
    /// The most unused fuel that an instance keeps for later calls, and the amount that it starts
    /// with. It pays for rare, costly steps, such as a garbage collection or the growth of a map.
    pub reserve_fuel: u64,
    /// Fuel to instantiate, describe, open or restore.
    pub open_fuel: u64,
    /// Size limit for snapshots in `save` and `restore`.
    pub snapshot_bytes_max: usize,
    /// Wall-clock timeout per call, as a backstop for fuel. A late call is interrupted only after a
    /// few more milliseconds of CPU time, so being descheduled does not count against it. `None`
    /// when nothing may depend on wall-clock time, as in simulation.
    pub net: Option<Duration>,
    /// Whether the thread is shared, in which case a policy's instances may not use most of it.
    pub shares_thread: bool,
}

impl PolicyLimits {
    /// The class `hot`: Rust, C and JavaScript.
    pub const fn hot() -> Self {
        Self {
            shape: ShapeLimits {
                component_bytes_max: 4 << 20,
                function_bytes_max: FUNCTION_BYTES_MAX,
                compile_cost_max: COMPILE_COST_MAX,
                memory_bytes_max: 16 << 20,
                table_elements_max: 4096,
                memories_max: MEMORIES_MAX,
                tables_max: 4,
                core_instances_max: CORE_INSTANCES_MAX,
                // 64 call pools and 64 task pools, each with an active and a candidate version,
                // plus spares for admission. Each uses at most 16 MiB, and typically a few hundred
                // kB.
                instances_max: 288,
                pooled: true,
                compile_time_max: COMPILE_TIME_HOT_MAX,
            },
            // An empty pick costs JavaScript about 30,000, and a few lines double that.
            pick_fuel: 500_000,
            slot_fuel: 500,
            bulk_fuel: 500_000,
            // An observation costs JavaScript about 17,000, mostly to copy it into the guest.
            item_fuel: 30_000,
            // As much as fits into the timeout below.
            reserve_fuel: 20_000_000,
            // 50 ms at about one instruction a nanosecond.
            open_fuel: 50_000_000,
            snapshot_bytes_max: 1 << 20,
            // With two more ticks, a call ends within 40 ms. Followers wait at least 60 ms for a
            // heartbeat, and a scan of 1,000 endpoints takes 0.05 ms.
            net: Some(Duration::from_millis(20)),
            shares_thread: false,
        }
    }

    /// The class `interpreted`.
    pub const fn interpreted() -> Self {
        let hot = Self::hot();
        Self {
            shape: hot.shape.interpreted(64 << 20),
            pick_fuel: 5_000_000,
            slot_fuel: 5_000,
            bulk_fuel: 50_000_000,
            item_fuel: 300_000,
            reserve_fuel: 200_000_000,
            open_fuel: 500_000_000,
            snapshot_bytes_max: hot.snapshot_bytes_max,
            // Long enough to cost the node its leadership, as `--allow-slow` warns.
            net: Some(Duration::from_secs(2)),
            shares_thread: false,
        }
    }

    /// Returns the limits of a class.
    pub const fn of(class: Class) -> Self {
        match class {
            Class::Hot => Self::hot(),
            Class::Interpreted => Self::interpreted(),
        }
    }

    /// The `hot` class for simulation, limited by fuel only.
    pub const fn simulated() -> Self {
        let mut limits = Self::hot();
        limits.net = None;
        limits
    }

    /// Relaxed limits for conformance checks, so that authors learn by how much a component is too
    /// large or too slow. Components that embed an interpreter fit. Not used to serve requests.
    pub const fn trial() -> Self {
        Self {
            shape: ShapeLimits::trial(),
            // The wall-clock timeout below stops an infinite loop.
            pick_fuel: 2_000_000_000,
            slot_fuel: 0,
            bulk_fuel: 4_000_000_000,
            item_fuel: 0,
            reserve_fuel: 0,
            open_fuel: 4_000_000_000,
            snapshot_bytes_max: 1 << 20,
            net: Some(Duration::from_secs(30)),
            shares_thread: false,
        }
    }

    /// Returns the fuel for a batch of `picks` from a pool of `slots`.
    #[inline]
    pub fn fuel_for_picks(&self, picks: usize, slots: usize) -> u64 {
        let scan = self.slot_fuel.saturating_mul(count(slots));
        self.pick_fuel.saturating_add(scan).saturating_mul(count(picks.max(1)))
    }

    /// Returns the fuel for a call other than a pick with this many items.
    pub fn fuel_for_items(&self, items: usize) -> u64 {
        self.bulk_fuel.saturating_add(self.item_fuel.saturating_mul(count(items)))
    }

    /// Returns the fuel for `observe`. An observation counts twice, because JavaScript spends the
    /// fuel of one item on converting it.
    pub fn fuel_for_observations(&self, observations: usize) -> u64 {
        self.fuel_for_items(observations.saturating_mul(2))
    }
}

fn count(items: usize) -> u64 {
    u64::try_from(items).unwrap_or(u64::MAX)
}

/// How often a running agent yields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slice {
    /// After this much wall time.
    Time(Duration),
    /// After this much fuel. Deterministic, for simulation.
    Fuel(u64),
}

/// Limits for an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentLimits {
    /// Size and instance pool limits.
    pub shape: ShapeLimits,
    /// Linear memories and garbage-collected heap of an instance whose deployment sets no limit.
    pub memory_bytes_default: usize,
    /// How long the agent runs before yielding.
    pub slice: Slice,
    /// The time slices for which an instance with several attempts may compute without a wait.
    pub busy_slices_max: u32,
    /// Readers and writers open at once.
    pub resources_max: usize,
    /// WASI resources open at once.
    pub wasi_handles_max: usize,
    /// Total bytes in open readers and writers: enough for one of each at full size.
    pub held_bytes_max: u64,
    /// Bytes that the guest may pass in one host call.
    pub call_bytes_max: usize,
    /// Log lines per second.
    pub log_lines_max: u32,
    /// Length at which log lines are truncated.
    pub log_line_bytes_max: usize,
}

impl AgentLimits {
    /// The class `hot`: Rust, C and JavaScript.
    pub const fn hot() -> Self {
        Self {
            shape: ShapeLimits {
                component_bytes_max: 8 << 20,
                function_bytes_max: FUNCTION_BYTES_MAX,
                compile_cost_max: 2 * COMPILE_COST_MAX,
                memory_bytes_max: 64 << 20,
                table_elements_max: 16_384,
                memories_max: MEMORIES_MAX,
                tables_max: 8,
                core_instances_max: CORE_INSTANCES_MAX,
                // A thousand agents, plus spares for admission.
                instances_max: 1_100,
                pooled: true,
                compile_time_max: COMPILE_TIME_HOT_MAX,
            },
            memory_bytes_default: 64 << 20,
            slice: Slice::Time(Duration::from_millis(1)),
            // Half a minute, which is far below the default run timeout of the other attempts.
            busy_slices_max: 30_000,
            resources_max: 64,
            wasi_handles_max: WASI_HANDLES_MAX,
            held_bytes_max: 2 * quorate_types::limits::BLOB_BYTES_MAX,
            // Lifted lists and strings are charged by size. A 1 MiB result fits easily.
            call_bytes_max: 8 << 20,
            log_lines_max: 100,
            log_line_bytes_max: 8 << 10,
        }
    }

    /// The class `interpreted`.
    pub const fn interpreted() -> Self {
        let mut limits = Self::hot();
        limits.memory_bytes_default = 256 << 20;
        // jco's engine keeps the resources of every request until its instance ends.
        limits.wasi_handles_max *= 4;
        limits.shape = limits.shape.interpreted(MEMORY_BYTES_MAX);
        // The size of a blob, and twice that of a policy.
        limits.shape.component_bytes_max = 64 << 20;
        limits.shape.compile_cost_max *= 2;
        // The node's memory budget is what limits large instances.
        limits.shape.instances_max = Self::hot().shape.instances_max;
        limits
    }

    /// Returns the limits of a class.
    pub const fn of(class: Class) -> Self {
        match class {
            Class::Hot => Self::hot(),
            Class::Interpreted => Self::interpreted(),
        }
    }

    /// Lowers the number of instances to what agents with `slots` in total need. During an upgrade,
    /// each slot may have an instance of both versions.
    #[must_use]
    pub fn for_slots(mut self, slots: u32) -> Self {
        let needed = slots.saturating_mul(2).saturating_add(TRIALS_MAX);
        self.shape.instances_max = self.shape.instances_max.min(needed);
        self
    }

    /// Returns the maximum number of instances that can run work concurrently.
    pub const fn slots_max(&self) -> u32 {
        self.shape.instances_max.saturating_sub(TRIALS_MAX)
    }

    /// The `hot` class for simulation, sliced by fuel.
    pub const fn simulated() -> Self {
        let mut limits = Self::hot();
        limits.slice = Slice::Fuel(1_000_000);
        limits
    }

    /// Like [`PolicyLimits::trial`], for agents.
    pub const fn trial() -> Self {
        let mut limits = Self::interpreted();
        limits.shape = ShapeLimits { memory_bytes_max: MEMORY_BYTES_MAX, ..ShapeLimits::trial() };
        limits
    }
}

/// An agent's stack. Programs are written for this size, which is Linux's default.
pub(crate) const AGENT_STACK_BYTES: usize = 8 << 20;

/// The largest linear memory that 32-bit WebAssembly can address.
pub(crate) const MEMORY_BYTES_MAX: usize = 4 << 30;

/// Instances reserved for admission. A node compiles one component at a time, but every caller that
/// waited for it runs its own trial instantiation.
const TRIALS_MAX: u32 = 8;

/// Maximum number of bytes returned by one blob `read`.
pub const READ_BYTES_MAX: usize = 1 << 20;

/// WASI resources that an instance may have open. An HTTP request takes about eight.
pub(crate) const WASI_HANDLES_MAX: usize = 1_024;

/// Subscriptions to streams per instance. Each costs only an entry in its table of handles.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 1 << 19;

/// Lock handles per instance. A garbage-collected guest keeps the handles of released locks for long.
pub(crate) const LOCK_HANDLES_MAX: usize = 16_384;

/// Bytes in one call to WASI preview 1, where a program reads or writes a whole file at once.
pub(crate) const PREVIEW_1_CALL_BYTES_MAX: usize = 128 << 20;

/// Random bytes in one WASI call, during which the guest cannot be preempted.
pub(crate) const RANDOM_BYTES_MAX: u64 = 1 << 20;

/// The reading of a monotonic clock that stands still. Go refuses to start at zero.
pub(crate) const STOPPED_CLOCK_NS: u64 = 1_000_000_000;

/// Longer sleeps requested by an agent are clamped to this.
pub const SLEEP_MS_MAX: u64 = 60_000;

/// Longer timeouts in `quorate:host/http` are clamped to this.
pub(crate) const EGRESS_MS_MAX: u32 = 60_000;

/// Length of the name of an agent or of a capability.
pub(crate) const NAME_BYTES_MAX: usize = 128;

/// Capabilities in an agent's description, or in one query of the registry.
pub(crate) const CAPABILITIES_MAX: usize = 64;
