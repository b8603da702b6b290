//! The outcome of each mutant, stored one per line in `target/mutants/` for reading and `--again`.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::list::Mutant;

/// The outcome of testing a mutant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The mutant does not compile.
    Unviable,
    /// This test failed.
    Caught(String),
    /// This test timed out.
    Hung(String),
    /// No test failed; this many reached the mutant.
    Missed(usize),
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unviable => write!(f, "unviable"),
            Self::Caught(test) => write!(f, "caught {test}"),
            Self::Hung(test) => write!(f, "hung {test}"),
            Self::Missed(by) => write!(f, "missed {by}"),
        }
    }
}

fn parse(text: &str) -> Option<Outcome> {
    let (word, rest) = text.split_once(' ').unwrap_or((text, ""));
    Some(match word {
        "unviable" => Outcome::Unviable,
        "caught" => Outcome::Caught(rest.to_owned()),
        "hung" => Outcome::Hung(rest.to_owned()),
        "missed" => Outcome::Missed(rest.parse().ok()?),
        _other => return None,
    })
}

fn path_of(root: &Path, package: &str) -> PathBuf {
    root.join("target/mutants").join(format!("{package}.fates"))
}

/// Outcomes by mutant number.
pub type Outcomes = BTreeMap<usize, Outcome>;

/// The last run's outcomes that need no retest: all but the missed mutants.
pub fn settled(root: &Path, package: &str, mutants: &[Mutant]) -> Result<Outcomes> {
    let path = path_of(root, package);
    let text = fs::read_to_string(&path)
        .with_context(|| format!("no run to go on from: {}", path.display()))?;
    let known: BTreeMap<&str, Outcome> = text
        .lines()
        .filter_map(|line| line.split_once('\t'))
        .filter_map(|(outcome, name)| Some((name, parse(outcome)?)))
        .filter(|(_name, outcome)| !matches!(outcome, Outcome::Missed(_)))
        .collect();
    let numbered = (1..).zip(mutants);
    Ok(numbered.filter_map(|(at, one)| Some((at, known.get(&*one.name)?.clone()))).collect())
}

/// Stores the outcomes.
pub fn keep(root: &Path, package: &str, mutants: &[Mutant], outcomes: &Outcomes) -> Result<()> {
    let mut lines = String::new();
    for (number, mutant) in (1..).zip(mutants) {
        let outcome =
            outcomes.get(&number).map_or_else(|| "unjudged".to_owned(), Outcome::to_string);
        lines.push_str(&format!("{outcome}\t{}\n", mutant.name));
    }
    let path = path_of(root, package);
    fs::create_dir_all(root.join("target/mutants"))?;
    fs::write(&path, lines).with_context(|| format!("cannot write {}", path.display()))
}
