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

mod outcomes;
mod runner;
mod list;
mod tree;
mod weave;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context as _, Result};

use crate::outcomes::{Fate, Fates};
use crate::runner::Tests;
use crate::list::Mutant;
use crate::tree::Tree;

const PACKAGES: [&str; 6] = [
    "quorate-types",
    "quorate-proof",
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
        table.push(judge_package(&root, package, &options)?);
    }
    println!("| crate | mutants | unviable | viable | caught | missed | caught % |");
    println!("|---|---|---|---|---|---|---|");
    for row in table {
        println!("{row}");
    }
    Ok(())
}

fn judge_package(root: &Path, package: &str, options: &Options) -> Result<String> {
    let begun = Instant::now();
    let mutants = list::list(root, package)?;
    let mut fates = Fates::new();
    if options.again {
        fates = outcomes::settled(root, package, &mutants)?;
    }
    let tree = Tree::copy(root)?;
    let mut without: BTreeSet<usize> = fates.keys().copied().collect();
    let (built, inside) = tree.weave(package, &mutants, &mut without)?;
    // Another package may be built in this tree meanwhile.
    tree.unweave(&mutants)?;
    for refused in without {
        fates.entry(refused).or_insert(Fate::Unviable);
    }
    let tests = Tests::survey(built, &options.skipped)?;
    eprintln!(
        "{package}: {} mutants, {} to test by switch; {} s in, the tests take {:.1} s; they \
         reach {} of them",
        mutants.len(),
        inside.len(),
        begun.elapsed().as_secs(),
        tests.took().as_secs_f64(),
        tests.reached().len(),
    );
    fates.extend(judge_switched(&tests, &mutants, &inside, options.jobs)?);
    outcomes::keep(root, package, &mutants, &fates)?;
    if options.alone {
        judge_alone(&tree, package, &mutants, &mut fates, &tests)?;
        outcomes::keep(root, package, &mutants, &fates)?;
    }
    Ok(row(package, &mutants, &fates, begun))
}

fn judge_switched(
    tests: &Tests,
    mutants: &[Mutant],
    inside: &BTreeSet<usize>,
    jobs: usize,
) -> Result<Fates> {
    let queue: Vec<usize> = inside.iter().copied().collect();
    let next = AtomicUsize::new(0);
    let fates = Mutex::new(Fates::new());
    std::thread::scope(|scope| {
        let work = || -> Result<()> {
            while let Some(number) = queue.get(next.fetch_add(1, Ordering::Relaxed)) {
                let fate = tests.judge(*number)?;
                if let (Fate::Missed(by), Some(mutant)) = (&fate, mutants.get(number - 1)) {
                    eprintln!("missed, {by} tests reach it: {}", mutant.name);
                }
                fates.lock().expect("no worker panicked").insert(*number, fate);
            }
            Ok(())
        };
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("no worker panicked"))
    })?;
    Ok(fates.into_inner().expect("no worker panicked"))
}

/// Builds and tests the mutants without a switch, one by one.
fn judge_alone(
    tree: &Tree,
    package: &str,
    mutants: &[Mutant],
    fates: &mut Fates,
    tests: &Tests,
) -> Result<()> {
    tree.permit(mutants)?;
    for (number, mutant) in (1..).zip(mutants) {
        if fates.contains_key(&number) {
            continue;
        }
        let source = tree.original(&mutant.file)?;
        let fate = if weave::in_let_chain(&source, mutant)? {
            Fate::Unviable
        } else {
            tree.write(&mutant.file, replaced(&source, mutant).as_bytes())?;
            let fate = match tree.build(package)? {
                Ok(built) => tests.judge_alone(&built)?,
                Err(_refused) => Fate::Unviable,
            };
            tree.restore(&mutant.file)?;
            fate
        };
        eprintln!("{package}, alone: {fate}: {}", mutant.name);
        fates.insert(number, fate);
    }
    tree.unweave(mutants)
}

/// The source with the mutation applied.
fn replaced(source: &str, mutant: &Mutant) -> String {
    let mut out = String::new();
    for (line, text) in (1..).zip(source.split_inclusive('\n')) {
        for (column, letter) in (1..).zip(text.chars()) {
            let here = list::Place { line, column };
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

fn row(package: &str, mutants: &[Mutant], fates: &Fates, begun: Instant) -> String {
    let count = |is: fn(&Fate) -> bool| fates.values().filter(|fate| is(fate)).count();
    let unviable = count(|fate| matches!(fate, Fate::Unviable));
    let caught = count(|fate| matches!(fate, Fate::Caught(_) | Fate::Hung(_)));
    let missed = count(|fate| matches!(fate, Fate::Missed(_)));
    let viable = caught + missed;
    let percent = 100.0 * caught as f64 / viable.max(1) as f64;
    let unjudged = mutants.len() - fates.len();
    eprintln!("{package}: {} s in all; {unjudged} not tested", begun.elapsed().as_secs());
    format!(
        "| {package} | {} | {unviable} | {viable} | {caught} | {missed} | {percent:.1} |",
        mutants.len()
    )
}
