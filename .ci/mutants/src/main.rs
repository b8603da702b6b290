//! Fast mutation testing.
//!
//! cargo-mutants would build a crate once per mutant, at 15 seconds each for thousands of mutants.
//! This tool builds all of them into one test binary, each behind a switch, and runs only the tests
//! that reach the switch. Mutants in compile-time code have no switch and are built one by one.
//!
//! `.ci/mutants/run [PACKAGE…]` prints the table for `docs/testing.md` and stores each outcome in
//! `target/mutants/`. `--again` retests only the mutants that the last run missed. `--skip WORD`
//! skips tests with that word in their names, such as slow variants of other tests; this can only
//! lower the score. The work tree is never modified.
//!
//! Packages are tested with their unit tests, and the BFT crate with its scenarios.
//!
//! Known differences from cargo-mutants: operands keep their precedence when an operator is
//! replaced, and a mutant that hangs a test counts as caught.

mod list;
mod outcomes;
mod runner;
mod tree;
mod weave;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context as _, Result};

use crate::list::Mutant;
use crate::outcomes::{Outcome, Outcomes};
use crate::runner::Tests;
use crate::tree::Tree;

const PACKAGES: [&str; 6] = [
    "quorate-types",
    "quorate-signing",
    "quorate-ledger",
    "quorate-storage",
    "quorate-raft",
    "quorate-bft",
];

/// Command-line options.
struct Options {
    /// Mutants tested in parallel.
    jobs: usize,
    /// Whether to build mutants without a switch one by one, or skip them.
    alone: bool,
    /// Whether to test only the mutants that the last run missed.
    again: bool,
    /// Tests with one of these in their names are left out.
    skipped: Vec<String>,
}

fn main() -> Result<()> {
    let root = std::env::current_dir()?;
    let mut packages = Vec::new();
    let mut options = Options { jobs: 1, alone: true, again: false, skipped: Vec::new() };
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--jobs" => options.jobs = args.next().context("--jobs N")?.parse()?,
            "--switched-only" => options.alone = false,
            "--skip" => options.skipped.push(args.next().context("--skip WORD")?),
            "--again" => options.again = true,
            package => packages.push(package.to_owned()),
        }
    }
    if packages.is_empty() {
        packages = PACKAGES.map(str::to_owned).to_vec();
    }
    let mut table = Vec::new();
    for package in &packages {
        table.push(test_package(&root, package, &options)?);
    }
    println!("| crate | mutants | unviable | viable | caught | missed | caught % |");
    println!("|---|---|---|---|---|---|---|");
    for row in table {
        println!("{row}");
    }
    Ok(())
}

fn test_package(root: &Path, package: &str, options: &Options) -> Result<String> {
    let started = Instant::now();
    let mutants = list::list(root, package)?;
    let mut outcomes = Outcomes::new();
    if options.again {
        outcomes = outcomes::settled(root, package, &mutants)?;
    }
    let tree = Tree::copy(root)?;
    let mut without: BTreeSet<usize> = outcomes.keys().copied().collect();
    let (built, inside) = tree.weave(package, &mutants, &mut without)?;
    // Another package may be built in this tree meanwhile.
    tree.unweave(&mutants)?;
    for refused in without {
        outcomes.entry(refused).or_insert(Outcome::Unviable);
    }
    let tests = Tests::survey(built, &options.skipped)?;
    eprintln!(
        "{package}: {} mutants, {} to test by switch; {} s in, the tests take {:.1} s; they \
         reach {} of them",
        mutants.len(),
        inside.len(),
        started.elapsed().as_secs(),
        tests.took().as_secs_f64(),
        tests.reached().len(),
    );
    outcomes.extend(test_switched(&tests, &mutants, &inside, options.jobs)?);
    outcomes::keep(root, package, &mutants, &outcomes)?;
    if options.alone {
        test_alone(&tree, package, &mutants, &mut outcomes, &tests)?;
        outcomes::keep(root, package, &mutants, &outcomes)?;
    }
    Ok(row(package, &mutants, &outcomes, started))
}

fn test_switched(
    tests: &Tests,
    mutants: &[Mutant],
    inside: &BTreeSet<usize>,
    jobs: usize,
) -> Result<Outcomes> {
    let queue: Vec<usize> = inside.iter().copied().collect();
    let next = AtomicUsize::new(0);
    let outcomes = Mutex::new(Outcomes::new());
    std::thread::scope(|scope| {
        let work = || -> Result<()> {
            while let Some(number) = queue.get(next.fetch_add(1, Ordering::Relaxed)) {
                let outcome = tests.test_mutant(*number)?;
                if let (Outcome::Missed(by), Some(mutant)) = (&outcome, mutants.get(number - 1)) {
                    eprintln!("missed, {by} tests reach it: {}", mutant.name);
                }
                outcomes.lock().expect("no worker panicked").insert(*number, outcome);
            }
            Ok(())
        };
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("no worker panicked"))
    })?;
    Ok(outcomes.into_inner().expect("no worker panicked"))
}

/// Builds and tests the mutants without a switch, one by one.
fn test_alone(
    tree: &Tree,
    package: &str,
    mutants: &[Mutant],
    outcomes: &mut Outcomes,
    tests: &Tests,
) -> Result<()> {
    tree.permit(mutants)?;
    for (number, mutant) in (1..).zip(mutants) {
        if outcomes.contains_key(&number) {
            continue;
        }
        let source = tree.original(&mutant.file)?;
        let outcome = if weave::in_let_chain(&source, mutant)? {
            Outcome::Unviable
        } else {
            tree.write(&mutant.file, replaced(&source, mutant).as_bytes())?;
            let outcome = match tree.build(package)? {
                Ok(built) => tests.test_alone(&built)?,
                Err(_refused) => Outcome::Unviable,
            };
            tree.restore(&mutant.file)?;
            outcome
        };
        eprintln!("{package}, alone: {outcome}: {}", mutant.name);
        outcomes.insert(number, outcome);
    }
    tree.unweave(mutants)
}

/// The source with the mutation applied.
fn replaced(source: &str, mutant: &Mutant) -> String {
    let mut out = String::new();
    for (line, text) in (1..).zip(source.split_inclusive('\n')) {
        for (column, letter) in (1..).zip(text.chars()) {
            let here = list::Position { line, column };
            if here == mutant.span.start {
                out.push(' ');
                out.push_str(&mutant.replacement);
                out.push(' ');
            }
            if here < mutant.span.start || here >= mutant.span.end {
                out.push(letter);
            }
        }
    }
    out
}

fn row(package: &str, mutants: &[Mutant], outcomes: &Outcomes, started: Instant) -> String {
    let count = |is: fn(&Outcome) -> bool| outcomes.values().filter(|outcome| is(outcome)).count();
    let unviable = count(|outcome| matches!(outcome, Outcome::Unviable));
    let caught = count(|outcome| matches!(outcome, Outcome::Caught(_) | Outcome::Hung(_)));
    let missed = count(|outcome| matches!(outcome, Outcome::Missed(_)));
    let viable = caught + missed;
    let percent = 100.0 * caught as f64 / viable.max(1) as f64;
    let untested = mutants.len() - outcomes.len();
    eprintln!("{package}: {} s in all; {untested} not tested", started.elapsed().as_secs());
    format!(
        "| {package} | {} | {unviable} | {viable} | {caught} | {missed} | {percent:.1} |",
        mutants.len()
    )
}
