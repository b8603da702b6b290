//! Lists and numbers the mutants that cargo-mutants finds, given `.cargo/mutants.toml`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;

/// One mutation, as `cargo mutants --list --json` reports it.
#[derive(Clone, Debug, Deserialize)]
pub struct Mutant {
    /// A description with the file, position and change.
    pub name: String,
    /// The file, from the workspace's root.
    pub file: String,
    /// The replaced source range.
    pub span: Span,
    /// The replacement text.
    pub replacement: String,
    /// The kind of change.
    pub genre: Genre,
}

/// A half-open source range.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Span {
    /// The first character.
    pub start: Position,
    /// The character after the last.
    pub end: Position,
}

/// A one-based position, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Position {
    /// The line.
    pub line: usize,
    /// The column.
    pub column: usize,
}

impl From<proc_macro2::LineColumn> for Position {
    fn from(place: proc_macro2::LineColumn) -> Self {
        Self { line: place.line, column: place.column + 1 }
    }
}

/// The kinds of change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum Genre {
    /// A function returns a fixed value.
    FnValue,
    /// An operator is replaced by another.
    BinaryOperator,
    /// An operator is left out.
    UnaryOperator,
    /// An arm is left to the catch-all.
    MatchArm,
    /// A guard is always or never true.
    MatchArmGuard,
    /// A field is left to the base of a literal.
    StructField,
}

/// The mutants of a package. A mutant's number is its one-based index.
pub fn list(root: &Path, package: &str) -> Result<Vec<Mutant>> {
    let told = Command::new("cargo")
        .args(["mutants", "--list", "--json", "-p", package])
        .current_dir(root)
        .output()
        .context("cannot run cargo mutants")?;
    let words = String::from_utf8_lossy(&told.stderr);
    ensure!(told.status.success(), "cargo mutants --list failed: {words}");
    serde_json::from_slice(&told.stdout).context("cannot read the list of mutants")
}
