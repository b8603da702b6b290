//! Valid inputs for the fuzzer to start from, and inputs that consist of several parts.

#![allow(dead_code, reason = "each target uses a part of it")]

use std::path::PathBuf;

use quorate_types::Digest;

/// Adds an input to the corpus, if the first argument names one rather than a failed input.
pub fn seed(input: &[u8]) {
    let corpus = std::env::args_os().nth(1).map(PathBuf::from).filter(|path| path.is_dir());
    if let Some(corpus) = corpus {
        let name = format!("seed-{}", Digest::of(input).short());
        std::fs::write(corpus.join(name), input).expect("the corpus is writable");
    }
}

/// A mutation of one part can change its length without affecting the others.
const SEPARATOR: &[u8] = b"\xfe--\xfe";

pub fn join(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let parts: Vec<_> = parts.into_iter().map(|part| part.as_ref().to_vec()).collect();
    parts.join(SEPARATOR)
}

pub fn split(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = Some(input);
    std::iter::from_fn(move || {
        let bytes = rest.take()?;
        let end = bytes.windows(SEPARATOR.len()).position(|window| window == SEPARATOR);
        rest = end.map(|end| &bytes[end + SEPARATOR.len()..]);
        Some(&bytes[..end.unwrap_or(bytes.len())])
    })
}
