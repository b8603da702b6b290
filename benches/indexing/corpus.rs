//! Generates a seeded corpus that resembles source code: word frequencies and file sizes are
//! heavy-tailed, and words are separated by a programming language's punctuation.

use quorate_types::rng::Rng;

const SEPARATORS: [&str; 12] =
    [" ", " ", " ", "\n    ", "::", "(", ") ", ", ", ";\n", ".", " = ", "\n/// "];
const STEMS: [&str; 16] = [
    "fn", "let", "self", "Result", "index", "u64", "term", "state", "node", "Some", "apply", "log",
    "return", "match", "struct", "pub",
];
/// About the number of distinct words in a few hundred files of real code.
const VOCABULARY: u64 = 20_000;

/// Generates files of about `bytes` in total.
pub(crate) fn files(seed: u64, bytes: usize) -> Vec<Vec<u8>> {
    let mut random = Rng::new(seed);
    let (mut files, mut total) = (Vec::new(), 0);
    while total < bytes {
        // One file in sixteen is up to sixteen times as long.
        let longest = if random.below(16) == 0 { 256 << 10 } else { 16 << 10 };
        let len = usize::try_from(random.below(longest)).unwrap_or(0).min(bytes - total) + 1;
        let file = file(&mut random, len);
        total += file.len();
        files.push(file);
    }
    files
}

fn file(random: &mut Rng, len: usize) -> Vec<u8> {
    let mut text = Vec::with_capacity(len + 64);
    while text.len() < len {
        // Two nested draws make small numbers frequent and large ones rare.
        let bound = 1 + random.below(VOCABULARY);
        let word = random.below(bound);
        let stem = STEMS[usize::from(word.to_le_bytes()[0] & 15)];
        text.extend_from_slice(stem.as_bytes());
        if word >= 16 {
            text.extend_from_slice(format!("_{:x}", word / 16).as_bytes());
        }
        let separator = usize::try_from(random.below(12)).unwrap_or(0);
        text.extend_from_slice(SEPARATORS[separator].as_bytes());
    }
    text
}
