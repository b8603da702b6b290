//! A mutable copy of the workspace, and its test binary. Mutants that cause compile errors are
//! removed until the build succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;

use crate::list::{Mutant, Position};
use crate::weave::{Fixed, regions, switchboard, weave};

/// Lints that would refuse a mutant which cargo-mutants would run.
const LINTS: &str = "#![allow(warnings, arithmetic_overflow, unconditional_panic, clippy::all)]\n";

/// A copy of the files that git tracks, including uncommitted changes.
pub struct Tree {
    origin: PathBuf,
    root: PathBuf,
    target: PathBuf,
}

/// A package's tests, built.
pub struct Built {
    /// The test binary.
    pub binary: PathBuf,
    /// The directory in which cargo would run the tests.
    pub package_dir: PathBuf,
}

impl Tree {
    /// Copies the workspace at `origin` into its target folder.
    pub fn copy(origin: &Path) -> Result<Self> {
        let target = match std::env::var_os("CARGO_TARGET_DIR") {
            Some(dir) => PathBuf::from(dir),
            None => origin.join("target"),
        };
        let tree = Self { origin: origin.to_owned(), root: target.join("mutants/tree"), target };
        let files = Command::new("git")
            .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
            .current_dir(origin)
            .output()
            .context("cannot run git")?;
        ensure!(files.status.success(), "git ls-files failed");
        for file in String::from_utf8(files.stdout)?.split_terminator('\0') {
            if origin.join(file).is_file() {
                tree.restore(file)?;
            }
        }
        Ok(tree)
    }

    /// A file's original content.
    pub fn original(&self, file: &str) -> Result<String> {
        fs::read_to_string(self.origin.join(file)).with_context(|| format!("cannot read {file}"))
    }

    /// Restores a file's content and modification time, so that cached builds stay valid.
    pub fn restore(&self, file: &str) -> Result<()> {
        let origin = self.origin.join(file);
        self.write(file, &fs::read(&origin)?)?;
        let modified = fs::metadata(&origin)?.modified()?;
        let restored = fs::File::options().append(true).open(self.root.join(file))?;
        Ok(restored.set_modified(modified)?)
    }

    /// Overwrites a file.
    pub fn write(&self, file: &str, content: &[u8]) -> Result<()> {
        let path = self.root.join(file);
        if fs::read(&path).is_ok_and(|there| there == content) {
            return Ok(());
        }
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        fs::write(&path, content).with_context(|| format!("cannot write {}", path.display()))
    }

    /// Builds the package's tests, or returns the compiler's errors.
    pub fn build(&self, package: &str) -> Result<Result<Built, Vec<Value>>> {
        let output = Command::new("cargo")
            .args(["test", "--offline", "--no-run", "--message-format", "json", "-p", package])
            .args(suite(package))
            .current_dir(&self.root)
            .env("CARGO_TARGET_DIR", &self.target)
            .env("CARGO_INCREMENTAL", "0")
            .stderr(Stdio::inherit())
            .output()
            .context("cannot run cargo test")?;
        let mut errors = Vec::new();
        let mut built = None;
        for line in output.stdout.split(|byte| *byte == b'\n') {
            let Ok(message) = serde_json::from_slice::<Value>(line) else { continue };
            if message["message"]["level"] == "error" {
                errors.push(message["message"].clone());
            }
            if let (Some(binary), Some(manifest), true) = (
                message["executable"].as_str(),
                message["manifest_path"].as_str(),
                message["profile"]["test"] == true,
            ) {
                let package_dir = Path::new(manifest).parent().unwrap_or(&self.root).to_owned();
                built = Some(Built { binary: PathBuf::from(binary), package_dir });
            }
        }
        match built {
            Some(built) if output.status.success() => Ok(Ok(built)),
            _ => Ok(Err(errors)),
        }
    }

    /// Takes all mutants out again.
    pub fn unweave(&self, mutants: &[Mutant]) -> Result<()> {
        for file in mutants.iter().map(|mutant| &mutant.file).collect::<BTreeSet<_>>() {
            self.restore(file)?;
        }
        self.restore(&root_file(mutants)?)
    }

    /// Relaxes lints so that a mutant without a switch can be built.
    pub fn permit(&self, mutants: &[Mutant]) -> Result<()> {
        let root_file = root_file(mutants)?;
        let root = format!("{LINTS}{}", self.original(&root_file)?);
        self.write(&root_file, root.as_bytes())
    }

    /// Inserts all mutants except `without` and builds the package. Adds mutants that do not
    /// compile to `without`, and returns the remaining ones.
    pub fn weave(
        &self,
        package: &str,
        mutants: &[Mutant],
        without: &mut BTreeSet<usize>,
    ) -> Result<(Built, BTreeSet<usize>)> {
        let root_file = root_file(mutants)?;
        let mut fixed = Fixed::default();
        loop {
            let mut files =
                BTreeMap::<&str, Vec<(usize, &Mutant)>>::from([(&*root_file, Vec::new())]);
            for (number, mutant) in (1..).zip(mutants) {
                let file = files.entry(&mutant.file).or_default();
                if !without.contains(&number) {
                    file.push((number, mutant));
                }
            }
            let mut inside = BTreeSet::new();
            let mut places = BTreeMap::new();
            for (file, here) in files {
                let mut woven =
                    weave(&self.original(file)?, &here, &fixed).with_context(|| file.to_owned())?;
                if file == root_file {
                    let switchboard = switchboard(mutants.len());
                    woven.source = format!("{LINTS}{}{switchboard}", woven.source);
                }
                self.write(file, woven.source.as_bytes())?;
                places.insert(
                    file.to_owned(),
                    regions(&woven.source).with_context(|| file.to_owned())?,
                );
                inside.extend(woven.numbers);
            }
            let errors = match self.build(package)? {
                Ok(built) => return Ok((built, inside)),
                Err(errors) => errors,
            };
            let before = (without.len(), fixed.constant.len());
            fixed.constant.extend(errors.iter().filter_map(called_by_constant));
            for error in errors.iter().filter(|error| called_by_constant(error).is_none()) {
                without.extend(blamed(error, &places));
            }
            eprintln!("{package}: {} more mutants do not compile", without.len() - before.0);
            if (without.len(), fixed.constant.len()) == before {
                for error in errors {
                    eprintln!("{}", error["rendered"].as_str().unwrap_or("(no message)"));
                }
                if fixed.unboxed {
                    bail!("{package}: errors that no mutant is to blame for");
                }
                // A boxed iterator is not `Send`, even if the original was.
                fixed.unboxed = true;
            }
        }
    }
}

/// The cargo arguments that select a package's tests.
fn suite(package: &str) -> &'static [&'static str] {
    match package {
        "quorate-bft" => &["--test", "council"],
        _other => &["--lib"],
    }
}

/// The package's root file, from the workspace's root.
fn root_file(mutants: &[Mutant]) -> Result<String> {
    let file = &mutants.first().context("no mutants")?.file;
    let (folder, _rest) = file.split_once("/src/").context("not in src/")?;
    Ok(format!("{folder}/src/lib.rs"))
}

/// The function that must be `const` according to this error.
fn called_by_constant(error: &Value) -> Option<String> {
    let words = error["message"].as_str().filter(|_| error["code"]["code"] == "E0015")?;
    words.split('`').nth(1).map(str::to_owned)
}

/// The innermost mutants at an error's primary spans, or else at its secondary spans.
fn blamed(
    error: &Value,
    places: &BTreeMap<String, Vec<(usize, Position, Position)>>,
) -> BTreeSet<usize> {
    let mut blamed = [BTreeSet::new(), BTreeSet::new()];
    let children = error["children"].as_array().into_iter().flatten();
    for told in children.chain([error]) {
        for span in told["spans"].as_array().into_iter().flatten() {
            let place = |line: &str, column: &str| {
                let number = |name: &str| usize::try_from(span[name].as_u64()?).ok();
                Some(Position { line: number(line)?, column: number(column)? })
            };
            let file = span["file_name"].as_str().unwrap_or_default();
            let (Some(regions), Some(start)) =
                (places.get(file), place("line_start", "column_start"))
            else {
                continue;
            };
            let inner = regions
                .iter()
                .filter(|(_, from, to)| *from <= start && start < *to)
                .max_by_key(|(_, from, _)| *from);
            let main = usize::from(!(span["is_primary"] == true && told == error));
            blamed[main].extend(inner.map(|(number, ..)| *number));
        }
    }
    let [main, other] = blamed;
    if main.is_empty() { other } else { main }
}
