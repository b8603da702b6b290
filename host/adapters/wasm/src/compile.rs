//! Compiles components on a background thread, with a timeout for the caller.
//!
//! Each engine has one thread that compiles components in turn and merges concurrent requests for
//! the same digest. The thread uses a subprocess if one is configured (`subprocess`). Otherwise it
//! compiles in-process. Either way it finishes even after the caller has timed out. Results are
//! cached in memory and on disk (`cache`). Large components are compiled without optimization first
//! and optimized later (`tiered_code`).

pub(crate) mod cache;
pub(crate) mod code;
pub(crate) mod subprocess;
pub(crate) mod tiered_code;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::Digest;
use quorate_types::limits::PREPARE_TIMEOUT;
use wasmtime::Engine;

use crate::compile::cache::{CompileCache, EngineKey};
use crate::compile::code::Code;
use crate::compile::subprocess::{CompileError, CompileRequest, CompilerCommand, STACK_BYTES};
use crate::engine::{self, Metering};
use crate::error::AdmitError;
use crate::limits::COMPILE_TIME_MAX;
use crate::trap::reason;

/// Queue capacity. A node prepares one policy swap at a time and starts a handful of agents, so
/// further requests are rejected as a flood.
const WAITING_MAX: usize = 16;

/// Capacity of the in-memory LRU cache: several times the active, canary and shadow versions of
/// every slot plus every agent kind on a node.
const CACHED_MAX: usize = 64;
/// Size limit of the in-memory cache: enough for a few components that embed an interpreter.
/// Evicted components are reloaded from disk.
const CACHED_BYTES_MAX: usize = 256 << 20;

/// The subprocess is limited by CPU time, and this backstop only ends one that hangs. It outlasts
/// the caller's wait, so that on a saturated machine a second request finds the code in the cache.
const WALL_TIME_MAX: Duration = Duration::from_mins(15);
/// A caller waits for the subprocess as long as a preparation allows, less the time to fetch and
/// test the component.
const WAIT_MAX: Duration = PREPARE_TIMEOUT.saturating_sub(Duration::from_secs(20));
const _: () = assert!(
    2 * COMPILE_TIME_MAX.as_secs() < WAIT_MAX.as_secs(),
    "a compiler with half a core must reach its CPU limit before its caller gives up"
);

/// Compile cost in bytes² (a few seconds) above which unoptimized code is produced first.
const QUICK_ABOVE: u64 = 1 << 32;

type CompileResult = Result<Code, CompileError>;

struct Job {
    digest: Digest,
    wasm: Vec<u8>,
    quick: bool,
}

/// Compile requests by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompileCounts {
    /// Hits in the memory cache.
    pub from_memory: u64,
    /// Hits in the disk cache.
    pub from_disk: u64,
    /// Successful compilations.
    pub compiled: u64,
    /// Failed or timed-out compilations.
    pub refused: u64,
}

impl std::ops::Add for CompileCounts {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            from_memory: self.from_memory + other.from_memory,
            from_disk: self.from_disk + other.from_disk,
            compiled: self.compiled + other.compiled,
            refused: self.refused + other.refused,
        }
    }
}

pub(crate) struct Compiler {
    state: Arc<CompileState>,
    counts: Mutex<CompileCounts>,
    jobs: Mutex<Option<SyncSender<Job>>>,
}

struct CachedComponent {
    digest: Digest,
    component: Code,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotOptimized {
    Pending,
    Evicted,
}

/// State shared between the compiler threads and their callers.
pub(crate) struct CompileState {
    engine: Engine,
    metering: Metering,
    key: EngineKey,
    /// When set, compilation runs in a subprocess.
    program: OnceLock<CompilerCommand>,
    /// When set, a large component is compiled in this process and never optimized.
    quick_only: OnceLock<()>,
    time_max: Duration,
    disk: Option<Arc<CompileCache>>,
    cached: Mutex<VecDeque<CachedComponent>>,
    /// Components with unoptimized code that are awaiting optimization.
    quick: Mutex<BTreeSet<Digest>>,
    waiters: Mutex<BTreeMap<Digest, Vec<SyncSender<CompileResult>>>>,
}

impl Compiler {
    pub(crate) fn new(
        (engine, metering): (&Engine, Metering),
        time_max: Duration,
        disk: Option<Arc<CompileCache>>,
    ) -> Self {
        let state = CompileState {
            engine: engine.clone(),
            metering,
            key: EngineKey::of(engine),
            program: OnceLock::new(),
            quick_only: OnceLock::new(),
            time_max,
            disk,
            cached: Mutex::default(),
            quick: Mutex::default(),
            waiters: Mutex::default(),
        };
        Self { state: Arc::new(state), counts: Mutex::default(), jobs: Mutex::default() }
    }

    /// Sets the subprocess command. Only the first call has an effect.
    pub(crate) fn set_program(&self, program: CompilerCommand) {
        if self.state.program.set(program).is_err() {
            tracing::warn!("compiler command is already set; ignoring the new one");
        }
    }

    pub(crate) fn set_quick_only(&self) {
        self.state.quick_only.get_or_init(|| ());
    }

    /// Loads the component from memory or disk, or compiles it. `cost` is `ComponentInfo::compile_cost`.
    pub(crate) fn compile(
        &self,
        (digest, wasm): (Digest, &[u8]),
        cost: u64,
    ) -> Result<Code, AdmitError> {
        if let Some(component) = self.state.lookup(digest) {
            self.count(|counts| &mut counts.from_memory);
            return Ok(component);
        }
        if let Some(component) = self.state.load(digest) {
            self.count(|counts| &mut counts.from_disk);
            return Ok(component);
        }
        let result = self.compile_uncached(digest, wasm, cost > QUICK_ABOVE);
        self.count(|counts| match &result {
            Ok(_component) => &mut counts.compiled,
            Err(_refused) => &mut counts.refused,
        });
        result
    }

    pub(crate) const fn state(&self) -> &Arc<CompileState> {
        &self.state
    }

    pub(crate) fn counts(&self) -> CompileCounts {
        *self.counts.lock()
    }

    fn count(&self, which: impl FnOnce(&mut CompileCounts) -> &mut u64) {
        *which(&mut self.counts.lock()) += 1;
    }

    fn compile_uncached(
        &self,
        digest: Digest,
        wasm: &[u8],
        quick: bool,
    ) -> Result<Code, AdmitError> {
        let (answer, answered) = sync_channel(1);
        self.submit(digest, wasm, quick, answer)?;
        let time_max = self.state.time_max;
        let in_subprocess = self.state.program.get().is_some();
        match answered.recv_timeout(if in_subprocess { WAIT_MAX } else { time_max }) {
            Ok(result) => result.map_err(AdmitError::from),
            // The thread replies to every waiter, so the only possible error is a timeout.
            Err(_timeout) if in_subprocess => {
                Err(AdmitError::CompileDelayed { seconds: WAIT_MAX.as_secs() })
            }
            Err(_timeout) => Err(AdmitError::CompileTooSlow { limit_ms: time_max.as_millis() }),
        }
    }

    fn submit(
        &self,
        digest: Digest,
        wasm: &[u8],
        quick: bool,
        answer: SyncSender<CompileResult>,
    ) -> Result<(), AdmitError> {
        let mut waiters = self.state.waiters.lock();
        if let Some(waiting) = waiters.get_mut(&digest) {
            waiting.push(answer);
            return Ok(());
        }
        // The job may have finished since the cache lookup.
        if let Some(component) = self.state.lookup(digest) {
            answer.try_send(Ok(component)).ok();
            return Ok(());
        }
        match self.jobs()?.try_send(Job { digest, wasm: wasm.to_vec(), quick }) {
            Ok(()) => {
                waiters.insert(digest, vec![answer]);
                Ok(())
            }
            Err(TrySendError::Full(_job) | TrySendError::Disconnected(_job)) => {
                Err(AdmitError::CompilerBusy { waiting: WAITING_MAX })
            }
        }
    }

    fn jobs(&self) -> Result<SyncSender<Job>, AdmitError> {
        let mut jobs = self.jobs.lock();
        if let Some(jobs) = jobs.as_ref() {
            return Ok(jobs.clone());
        }
        let spawn = |name: &str, next| {
            let (sender, receiver) = sync_channel(WAITING_MAX);
            let state = Arc::clone(&self.state);
            let thread = std::thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES);
            let spawned = thread.spawn(move || state.run_jobs(&receiver, next));
            spawned.map(|_runs_on| sender).map_err(|error| AdmitError::DoesNotCompile {
                reason: format!("cannot spawn the compiler thread ({error})"),
            })
        };
        let optimizer = spawn("quorate-polish", None)?;
        Ok(jobs.insert(spawn("quorate-compile", Some(optimizer))?).clone())
    }
}

impl CompileState {
    /// Runs jobs until the compiler is dropped. Unoptimized components are requeued on `optimizer`.
    fn run_jobs(&self, jobs: &Receiver<Job>, optimizer: Option<SyncSender<Job>>) {
        while let Ok(Job { digest, wasm, quick }) = jobs.recv() {
            let is_final = self.quick_only.get().is_some();
            let quick = quick && (is_final || self.program.get().is_some());
            let result = self.compile_shared(digest, &wasm, quick);
            if let Ok(component) = &result {
                self.insert(digest, component);
            }
            let will_optimize = quick && !is_final && result.is_ok();
            // Update the flag after caching, so that readers who see it find the new code.
            self.set_optimization_pending(digest, will_optimize);
            let waiting = self.waiters.lock().remove(&digest).unwrap_or_default();
            for answer in waiting {
                // A caller that timed out finds the result in the cache on its next request.
                answer.try_send(result.clone()).ok();
            }
            if will_optimize
                && let Some(optimizer) = &optimizer
                && optimizer.try_send(Job { digest, wasm, quick: false }).is_err()
            {
                tracing::debug!(%digest, "optimizer queue is full; keeping unoptimized code");
                self.set_optimization_pending(digest, false);
            }
        }
    }

    /// Compiles through the disk cache. Of the nodes that share it, one compiles and the rest wait.
    fn compile_shared(&self, digest: Digest, wasm: &[u8], quick: bool) -> CompileResult {
        let Some(disk) = &self.disk else { return self.compile_uncached(digest, wasm, quick) };
        // Unoptimized code has its own entry, or it would never be replaced.
        let quick_entry = Digest::of(&[b"unoptimized", &digest.0[..]].concat());
        let entry = if quick { quick_entry } else { digest };
        // The holder may be a frozen node. Giving up on it only duplicates the work.
        let _turn = disk.lock(&self.key, entry, 2 * self.time_max);
        if let Some(component) = disk.load(&self.engine, &self.key, entry) {
            return Ok(component);
        }
        let component = self.compile_uncached(digest, wasm, quick)?;
        disk.store(&self.key, entry, &component);
        if !quick {
            disk.remove(&self.key, quick_entry);
        }
        Ok(component)
    }

    fn compile_uncached(&self, digest: Digest, wasm: &[u8], quick: bool) -> CompileResult {
        let refused = |error: wasmtime::Error| CompileError::Rejected(reason(&error));
        if let Some(program) = self.program.get() {
            let seconds_max = self.time_max.as_secs().max(1);
            let is_awaited = self.waiters.lock().contains_key(&digest);
            let request =
                CompileRequest { metering: self.metering, quick, is_awaited, seconds_max };
            let code = program.compile(&request, wasm, WALL_TIME_MAX)?;
            return cache::trusted(&self.engine, &code).map_err(refused);
        }
        let compile = || {
            if !quick {
                return Code::new(&self.engine, wasm);
            }
            let code = Code::precompile(&engine::compiling(self.metering, true)?, wasm)?;
            cache::trusted(&self.engine, &code)
        };
        match catch_unwind(AssertUnwindSafe(compile)) {
            Ok(result) => result.map_err(refused),
            Err(_panic) => Err(CompileError::Rejected("the compiler panicked on it".to_owned())),
        }
    }

    fn load(&self, digest: Digest) -> Option<Code> {
        let component = self.disk.as_ref()?.load(&self.engine, &self.key, digest)?;
        self.insert(digest, &component);
        Some(component)
    }

    pub(crate) fn is_unoptimized(&self, digest: Digest) -> bool {
        self.quick.lock().contains(&digest)
    }

    pub(crate) fn optimized(&self, digest: Digest) -> Result<Code, NotOptimized> {
        if self.is_unoptimized(digest) {
            return Err(NotOptimized::Pending);
        }
        let cached = self.cached.lock();
        let found = cached.iter().find(|cached| cached.digest == digest);
        found.map(|cached| cached.component.clone()).ok_or(NotOptimized::Evicted)
    }

    pub(crate) fn set_optimization_pending(&self, digest: Digest, will_follow: bool) {
        let mut quick = self.quick.lock();
        if will_follow {
            quick.insert(digest)
        } else {
            quick.remove(&digest)
        };
    }

    fn lookup(&self, digest: Digest) -> Option<Code> {
        let mut cached = self.cached.lock();
        let index = cached.iter().position(|cached| cached.digest == digest)?;
        let entry = cached.remove(index)?;
        let component = entry.component.clone();
        cached.push_back(entry);
        Some(component)
    }

    pub(crate) fn insert(&self, digest: Digest, component: &Code) {
        let mut cached = self.cached.lock();
        cached.retain(|one| one.digest != digest);
        cached.push_back(CachedComponent { digest, component: component.clone() });
        let sizes: Vec<usize> = cached.iter().map(|one| one.component.bytes()).collect();
        cached.drain(..surplus(&sizes));
    }
}

/// Returns how many of the oldest entries to evict to meet both limits. The newest always stays.
fn surplus(sizes: &[usize]) -> usize {
    let (mut left, mut bytes) = (0, 0_usize);
    for size in sizes.iter().rev() {
        bytes = bytes.saturating_add(*size);
        if left > 0 && (left == CACHED_MAX || bytes > CACHED_BYTES_MAX) {
            break;
        }
        left += 1;
    }
    sizes.len() - left
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn large_component_is_optimized_in_second_pass() {
        let folder = tempfile::tempdir().expect("a folder");
        let at = |name: &str| folder.path().join(name);
        let metering = Metering { fuel: true, epoch: false, frames: false, bounds: false };
        let engine = engine::compiling(metering, false).expect("an engine");
        let wasm = wat::parse_str("(component (core module (func)))").expect("valid text");
        let code = engine.precompile_component(&wasm).expect("compile");
        fs::write(at("answer"), [&[0], &code[..]].concat()).expect("written");
        // A fake compiler that records each request.
        let script = "cd $0; echo $1 >> orders; cat > /dev/null; cat answer";
        let arguments = ["-c".into(), script.into(), folder.path().into()].to_vec();
        let disk = Arc::new(CompileCache::open(&at("cache")).expect("a cache"));
        let on_disk = Arc::clone(&disk);
        let compiler = Compiler::new((&engine, metering), Duration::from_secs(60), Some(disk));
        compiler.set_program(CompilerCommand { path: "/bin/sh".into(), arguments });
        let (state, digest) = (compiler.state(), Digest::of(&wasm));
        let cached = || on_disk.load(&engine, &state.key, digest).is_some();

        // Run the work of both compiler threads in sequence.
        let (sender, receiver) = sync_channel(1);
        let (optimizer, optimizer_jobs) = sync_channel(1);
        sender.send(Job { digest, wasm, quick: true }).expect("queue has space");
        drop(sender);
        state.run_jobs(&receiver, Some(optimizer));
        assert!(state.lookup(digest).is_some(), "unoptimized code is available");
        assert_eq!(state.optimized(digest).err(), Some(NotOptimized::Pending));
        assert!(!cached(), "unoptimized code must not pass for optimized code");
        // Another node with the same cache directory compiles neither tier.
        let shared = CompileCache::open(&at("cache")).ok().map(Arc::new);
        let other = Compiler::new((&engine, metering), Duration::from_secs(60), shared);
        assert!(other.state.compile_shared(digest, b"not compiled", true).is_ok());
        state.run_jobs(&optimizer_jobs, None);
        assert!(state.optimized(digest).is_ok() && cached());
        assert!(other.state.compile_shared(digest, b"not compiled", false).is_ok());
        let orders = fs::read_to_string(at("orders")).expect("read the requests");
        assert_eq!(orders, "1001-60\n1000-60\n");
    }

    #[test]
    fn time_without_a_processor_does_not_count_against_the_limit() {
        let folder = tempfile::tempdir().expect("a folder");
        let metering = Metering { fuel: true, epoch: false, frames: false, bounds: false };
        let engine = engine::compiling(metering, false).expect("an engine");
        let wasm = wat::parse_str("(component (core module (func)))").expect("valid text");
        let code = engine.precompile_component(&wasm).expect("compile");
        fs::write(folder.path().join("answer"), [&[0], &code[..]].concat()).expect("written");

        // A fake compiler that is stopped for ten times its limit.
        let script = "cd $0; echo $1 > order; cat > /dev/null
            (while sleep 1 && kill -CONT $$; do :; done) > /dev/null &
            kill -STOP $$; kill $!; cat answer";
        let arguments = ["-c".into(), script.into(), folder.path().into()].to_vec();
        let compiler = Compiler::new((&engine, metering), Duration::from_millis(100), None);
        compiler.set_program(CompilerCommand { path: "/bin/sh".into(), arguments });

        assert_eq!(
            compiler.compile((Digest::of(&wasm), &wasm), 0).err().map(|it| it.to_string()),
            None
        );
        let order = fs::read_to_string(folder.path().join("order")).expect("read the request");
        assert_eq!(order, "1000w-1\n", "the compiler has a CPU limit, and the higher priority");
    }

    #[test]
    fn memory_cache_is_bounded_by_count_and_size() {
        assert_eq!(surplus(&[1; 64]), 0);
        assert_eq!(surplus(&[1; 70]), 6);
        assert_eq!(surplus(&[100 << 20; 5]), 3, "two of 100 MiB fit");
        assert_eq!(surplus(&[1, 300 << 20]), 1, "the newest is kept however large");
    }
}
