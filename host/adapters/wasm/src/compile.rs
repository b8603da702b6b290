//! Compiles components on background threads, with a timeout for the caller.
//!
//! Each component gets a thread, and concurrent requests for the same digest are merged. Large and
//! small components take turns separately (`turns`). The thread uses a subprocess if one is configured
//! (`subprocess`). Otherwise it compiles in-process. Either way it finishes even after the caller has
//! timed out. Results are cached in memory and on disk (`cache`).
//!
//! All code that runs work is optimized. Unoptimized code would be ready in a third of the time,
//! but its frames are so much larger that ordinary programs overflow their stacks.

pub(crate) mod cache;
pub(crate) mod code;
pub(crate) mod subprocess;
mod turns;

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_types::Digest;
use quorate_types::limits::PREPARE_TIMEOUT;
use rustix::time::{ClockId, clock_gettime};
use wasmtime::Engine;

use crate::compile::cache::{CompileCache, EngineKey};
use crate::compile::code::Code;
use crate::compile::subprocess::{CompileError, CompileRequest, CompilerCommand, STACK_BYTES};
use crate::compile::turns::Turns;
use crate::engine::{self, CompileMode, Metering};
use crate::error::AdmitError;
use crate::limits::COMPILE_TIME_HOT_MAX;
use crate::trap::reason;

/// The components that are compiled or wait for a turn. A node prepares one policy swap at a time and
/// starts a handful of agents, so further requests are rejected as a flood.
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
    2 * COMPILE_TIME_HOT_MAX.as_secs() < WAIT_MAX.as_secs(),
    "a compiler with half a core must reach its CPU limit before its caller gives up"
);

/// Compile cost in bytes² (a few seconds) above which the compiler uses several cores.
const LARGE_ABOVE: u64 = 1 << 32;

type CompileResult = Result<Code, CompileError>;

struct Job {
    digest: Digest,
    wasm: Vec<u8>,
    is_large: bool,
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
}

struct CachedComponent {
    digest: Digest,
    component: Code,
}

/// State shared between the compiler threads and their callers.
struct CompileState {
    engine: Engine,
    metering: Metering,
    key: EngineKey,
    /// When set, compilation runs in a subprocess.
    program: OnceLock<CompilerCommand>,
    /// The way in which this process compiles a large component. Only tools set it.
    large_mode: OnceLock<CompileMode>,
    time_max: Duration,
    disk: Option<Arc<CompileCache>>,
    cached: Mutex<VecDeque<CachedComponent>>,
    waiters: Mutex<BTreeMap<Digest, Vec<SyncSender<CompileResult>>>>,
    /// An interpreter takes minutes, which must not delay a component that takes a second.
    large_turns: Turns,
    small_turns: Turns,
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
            large_mode: OnceLock::new(),
            time_max,
            disk,
            cached: Mutex::default(),
            waiters: Mutex::default(),
            large_turns: Turns::default(),
            small_turns: Turns::default(),
        };
        Self { state: Arc::new(state), counts: Mutex::default() }
    }

    /// Sets the subprocess command. Only the first call has an effect.
    pub(crate) fn set_program(&self, program: CompilerCommand) {
        if self.state.program.set(program).is_err() {
            tracing::warn!("compiler command is already set; ignoring the new one");
        }
    }

    /// Only the first call has an effect.
    pub(crate) fn set_large_mode(&self, mode: CompileMode) {
        assert!(
            mode != CompileMode::Unoptimized || self.state.disk.is_none(),
            "unoptimized code must stay out of the cache"
        );
        self.state.large_mode.get_or_init(|| mode);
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
        let result = self.compile_uncached(digest, wasm, cost > LARGE_ABOVE);
        self.count(|counts| match &result {
            Ok(_component) => &mut counts.compiled,
            Err(_refused) => &mut counts.refused,
        });
        result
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
        is_large: bool,
    ) -> Result<Code, AdmitError> {
        let (answer, answered) = sync_channel(1);
        self.submit(digest, wasm, is_large, answer)?;
        let time_max = self.state.time_max;
        let in_subprocess = self.state.program.get().is_some();
        let answer =
            if in_subprocess { answered.recv_timeout(WAIT_MAX) } else { wait(&answered, time_max) };
        match answer {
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
        is_large: bool,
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
        if waiters.len() >= WAITING_MAX {
            return Err(AdmitError::CompilerBusy { waiting: WAITING_MAX });
        }

        let job = Job { digest, wasm: wasm.to_vec(), is_large };
        let state = Arc::clone(&self.state);
        let thread = std::thread::Builder::new().name("quorate-compile".to_owned());
        thread.stack_size(STACK_BYTES).spawn(move || state.run(&job)).map_err(|error| {
            let reason = format!("cannot spawn the compiler thread ({error})");
            AdmitError::DoesNotCompile { reason }
        })?;
        waiters.insert(digest, vec![answer]);
        Ok(())
    }
}

/// Waits for a compilation in this process. On a busy machine, it goes on waiting until the process
/// has had `time_max` of CPU time.
fn wait(
    answered: &Receiver<CompileResult>,
    time_max: Duration,
) -> Result<CompileResult, RecvTimeoutError> {
    let cpu_time =
        || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
    let began = Instant::now();
    let cpu_limit = cpu_time() + time_max;

    loop {
        let answer = answered.recv_timeout(cpu_limit.saturating_sub(cpu_time()));
        let is_starved = cpu_time() < cpu_limit && began.elapsed() < WALL_TIME_MAX;
        if !(matches!(answer, Err(RecvTimeoutError::Timeout)) && is_starved) {
            return answer;
        }
    }
}

impl CompileState {
    fn run(&self, job: &Job) {
        let turns = if job.is_large { &self.large_turns } else { &self.small_turns };
        let turn = turns.take();
        let result = self.compile_shared(job);
        drop(turn);
        if let Ok(component) = &result {
            self.insert(job.digest, component);
        }

        let waiting = self.waiters.lock().remove(&job.digest).unwrap_or_default();
        for answer in waiting {
            // A caller that timed out finds the result in the cache on its next request.
            answer.try_send(result.clone()).ok();
        }
    }

    /// Compiles through the disk cache. Of the nodes that share it, one compiles and the rest wait.
    fn compile_shared(&self, job: &Job) -> CompileResult {
        let Some(disk) = &self.disk else { return self.compile_uncached(job) };
        // The holder may be a frozen node. Giving up on it only duplicates the work.
        let _turn = disk.lock(&self.key, job.digest, WAIT_MAX.min(2 * self.time_max));
        if let Some(component) = disk.load(&self.engine, &self.key, job.digest) {
            return Ok(component);
        }

        let component = self.compile_uncached(job)?;
        disk.store(&self.key, job.digest, &component);
        Ok(component)
    }

    fn compile_uncached(&self, job: &Job) -> CompileResult {
        let refused = |error: wasmtime::Error| CompileError::Rejected(reason(&error));
        if let Some(program) = self.program.get() {
            let seconds_max = self.time_max.as_secs().max(1);
            let request =
                CompileRequest { metering: self.metering, is_parallel: job.is_large, seconds_max };
            let code = program.compile(&request, &job.wasm, WALL_TIME_MAX)?;
            return cache::trusted(&self.engine, &code).map_err(refused);
        }

        let compile = || match self.large_mode.get().filter(|_mode| job.is_large) {
            None => Code::new(&self.engine, &job.wasm),
            Some(mode) => {
                let code = Code::precompile(&engine::compiling(self.metering, *mode)?, &job.wasm)?;
                cache::trusted(&self.engine, &code)
            }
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

    fn lookup(&self, digest: Digest) -> Option<Code> {
        let mut cached = self.cached.lock();
        let index = cached.iter().position(|cached| cached.digest == digest)?;
        let entry = cached.remove(index)?;
        let component = entry.component.clone();
        cached.push_back(entry);
        Some(component)
    }

    fn insert(&self, digest: Digest, component: &Code) {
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
    fn large_component_is_compiled_once_for_all_nodes_that_share_a_cache() {
        let folder = tempfile::tempdir().expect("a folder");
        let at = |name: &str| folder.path().join(name);
        let metering = Metering { fuel: true, epoch: false, unwind: false, bounds: false };
        let engine = engine::compiling(metering, CompileMode::Serial).expect("an engine");
        let wasm = wat::parse_str("(component (core module (func)))").expect("valid text");
        let code = engine.precompile_component(&wasm).expect("compile");
        fs::write(at("answer"), [&[0], &code[..]].concat()).expect("written");
        // A fake compiler that records each request.
        let script = "cd $0; echo $1 >> orders; cat > /dev/null; cat answer";
        let arguments = ["-c".into(), script.into(), folder.path().into()].to_vec();
        let program = CompilerCommand { path: "/bin/sh".into(), arguments };

        for _node in 0..2 {
            let disk = Arc::new(CompileCache::open(&at("cache")).expect("a cache"));
            let compiler = Compiler::new((&engine, metering), Duration::from_secs(60), Some(disk));
            compiler.set_program(program.clone());
            assert!(compiler.compile((Digest::of(&wasm), &wasm), u64::MAX).is_ok());
        }
        assert_eq!(fs::read_to_string(at("orders")).expect("read the requests"), "1001-60\n");
    }

    #[test]
    fn time_without_a_processor_does_not_count_against_the_limit() {
        let folder = tempfile::tempdir().expect("a folder");
        let metering = Metering { fuel: true, epoch: false, unwind: false, bounds: false };
        let engine = engine::compiling(metering, CompileMode::Serial).expect("an engine");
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
        assert_eq!(order, "1000-1\n", "the compiler has a CPU limit");
    }

    #[test]
    fn other_components_compile_while_a_large_one_does() {
        let folder = tempfile::tempdir().expect("a folder");
        let at = |name: &str| folder.path().join(name);
        let metering = Metering { fuel: true, epoch: false, unwind: false, bounds: false };
        let engine = engine::compiling(metering, CompileMode::Serial).expect("an engine");
        let wasm = wat::parse_str("(component (core module (func)))").expect("valid text");
        let code = engine.precompile_component(&wasm).expect("compile");
        fs::write(at("answer"), [&[0], &code[..]].concat()).expect("written");
        let made = std::process::Command::new("mkfifo").arg(at("gate")).status();
        assert!(made.expect("mkfifo runs").success());

        // A fake compiler that, given `slow`, waits until the test closes the pipe.
        let script = "cd $0; if grep -qa slow; then cat gate; fi; cat answer";
        let arguments = ["-c".into(), script.into(), folder.path().into()].to_vec();
        let compiler = Compiler::new((&engine, metering), Duration::from_secs(60), None);
        compiler.set_program(CompilerCommand { path: "/bin/sh".into(), arguments });
        let compile = |wasm: &[u8], cost| compiler.compile((Digest::of(wasm), wasm), cost).is_ok();

        std::thread::scope(|scope| {
            let slow = scope.spawn(|| compile(b"slow", u64::MAX));
            // This returns once the compiler has opened the other end.
            let gate = fs::File::create(at("gate")).expect("the pipe");

            assert!(compile(b"small", 0));
            assert!(compile(b"large", u64::MAX));
            assert!(!slow.is_finished());

            drop(gate);
            assert!(slow.join().expect("no panic"));
        });
    }

    #[test]
    fn memory_cache_is_bounded_by_count_and_size() {
        assert_eq!(surplus(&[1; 64]), 0);
        assert_eq!(surplus(&[1; 70]), 6);
        assert_eq!(surplus(&[100 << 20; 5]), 3, "two of 100 MiB fit");
        assert_eq!(surplus(&[1, 300 << 20]), 1, "the newest is kept however large");
    }
}
