//! Runs tests against mutants. Only tests that reach a mutant's switch can catch it, so only those
//! run, until one fails: first those that caught nearby mutants, then the fastest.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use crate::outcomes::Outcome;
use crate::tree::Built;

/// A test's timeout is this plus five times its baseline duration.
const GRACE: Duration = Duration::from_secs(3);

/// The number of recently successful tests that are tried first, and their maximum duration.
const RECENT_MAX: usize = 6;
const QUICK: Duration = Duration::from_millis(500);

/// A test's run without a mutant.
struct Baseline {
    name: String,
    took: Duration,
}

/// A package's tests, and the mutants that each reaches.
pub struct Tests {
    built: Built,
    tests: Vec<Baseline>,
    by_mutant: BTreeMap<usize, Vec<usize>>,
    /// Tests that caught a mutant, most recent first.
    recent: Mutex<Vec<usize>>,
}

enum End {
    Passed,
    Failed,
    Hung,
}

impl Built {
    fn run(&self, test: &str, envs: &[(&str, String)], limit: Duration) -> Result<End> {
        let mut child = Command::new(&self.binary)
            .args([test, "--exact", "--quiet"])
            .current_dir(&self.package_dir)
            .envs(envs.iter().map(|(name, value)| (name, value)))
            .env("RUST_BACKTRACE", "0")
            // Use the same cases for every mutant, and disable shrinking.
            .env("QUORATE_SCENARIOS_PERCENT", "1")
            .env("PROPTEST_RNG_SEED", "1")
            .env("PROPTEST_MAX_SHRINK_ITERS", "0")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("cannot run a test")?;
        let started = Instant::now();
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(if status.success() { End::Passed } else { End::Failed });
            }
            if started.elapsed() > limit {
                child.kill()?;
                child.wait()?;
                return Ok(End::Hung);
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// The names of the tests.
    fn names(&self) -> Result<Vec<String>> {
        let told = Command::new(&self.binary)
            .args(["--list", "--format", "terse"])
            .current_dir(&self.package_dir)
            .output()?;
        let lines = String::from_utf8(told.stdout)?;
        Ok(lines
            .lines()
            .filter_map(|line| line.strip_suffix(": test"))
            .map(str::to_owned)
            .collect())
    }
}

impl Tests {
    /// Runs each test alone without a mutant; all must pass. Skips names that contain a `skipped`
    /// word.
    pub fn survey(built: Built, skipped: &[String]) -> Result<Self> {
        let seen = built.binary.with_extension("seen");
        let mut tests = Vec::new();
        let mut by_mutant = BTreeMap::<usize, Vec<usize>>::new();
        for name in built.names()? {
            if skipped.iter().any(|word| name.contains(word)) {
                continue;
            }
            let _absent = fs::remove_file(&seen);
            let started = Instant::now();
            let envs = [("MUTANTS_SEEN", seen.display().to_string())];
            let end = built.run(&name, &envs, Duration::from_secs(600))?;
            ensure!(matches!(end, End::Passed), "{name} fails without a mutant");
            for number in fs::read_to_string(&seen).unwrap_or_default().lines() {
                by_mutant.entry(number.parse()?).or_default().push(tests.len());
            }
            tests.push(Baseline { name, took: started.elapsed() });
        }
        for by in by_mutant.values_mut() {
            by.sort_by_key(|test| tests[*test].took);
        }
        Ok(Self { built, tests, by_mutant, recent: Mutex::default() })
    }

    /// The total duration of all tests.
    pub fn took(&self) -> Duration {
        self.tests.iter().map(|test| test.took).sum()
    }

    /// Tests a mutant that has a switch in the binary.
    pub fn test_mutant(&self, number: usize) -> Result<Outcome> {
        let by = self.by_mutant.get(&number).map_or(&[][..], Vec::as_slice);
        let recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let is_quick = |test: &usize| self.tests[*test].took < QUICK;
        let recent = recent.into_iter().filter(is_quick).filter(|test| by.contains(test));
        let mut order: Vec<usize> = recent.take(RECENT_MAX).collect();
        order.extend(by.iter().filter(|test| !order.contains(test)).copied().collect::<Vec<_>>());
        self.run_in_order(&order, &self.built, number)
    }

    /// Tests a mutant that was built separately.
    pub fn test_alone(&self, built: &Built) -> Result<Outcome> {
        let mut order: Vec<usize> = (0..self.tests.len()).collect();
        order.sort_by_key(|test| self.tests[*test].took);
        self.run_in_order(&order, built, 0)
    }

    fn run_in_order(&self, order: &[usize], built: &Built, number: usize) -> Result<Outcome> {
        for &nth in order {
            let test = &self.tests[nth];
            let envs = [("MUTANT", number.to_string())];
            let outcome = match built.run(&test.name, &envs, test.took * 5 + GRACE)? {
                End::Passed => continue,
                End::Failed => Outcome::Caught(test.name.clone()),
                End::Hung => Outcome::Hung(test.name.clone()),
            };
            let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
            recent.retain(|other| *other != nth);
            recent.insert(0, nth);
            return Ok(outcome);
        }
        Ok(Outcome::Missed(order.len()))
    }

    /// Mutants that some test reaches.
    pub fn reached(&self) -> BTreeSet<usize> {
        self.by_mutant.keys().copied().collect()
    }
}
