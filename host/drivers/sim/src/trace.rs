//! The event trace of a run: a running hash, and optionally one line of text per event.

use std::time::Duration;

use quorate_types::rng::Rng;

/// FNV-1a over 8-byte words, then the length. Not cryptographic: it runs on every event and entry.
pub(crate) fn bytes_hash(bytes: &[u8]) -> u64 {
    const PRIME: u64 = 0x0100_0000_01b3;
    let fold = |hash: u64, word: u64| (hash ^ word).wrapping_mul(PRIME).rotate_left(23);
    let mut words = bytes.chunks_exact(8);
    let mut hash = words.by_ref().fold(0xcbf2_9ce4_8422_2325, |hash, word| {
        fold(hash, <[u8; 8]>::try_from(word).map_or(0, u64::from_le_bytes))
    });
    for byte in words.remainder() {
        hash = fold(hash, u64::from(*byte));
    }
    fold(hash, u64::try_from(bytes.len()).unwrap_or(u64::MAX))
}

#[derive(Debug, Default)]
pub(crate) struct Trace {
    hash: u64,
    events: u64,
    lines: Option<Vec<String>>,
}

impl Trace {
    /// Lines are recorded only if `keep` is set, because a run has hundreds of thousands.
    pub(crate) fn new(keep: bool) -> Self {
        Self { hash: 0, events: 0, lines: keep.then(Vec::new) }
    }

    /// Records an event at a node. `sizes` are two numbers that distinguish it from similar events.
    pub(crate) fn note(&mut self, at: Duration, node: u64, kind: &str, sizes: (u64, u64)) {
        self.count(at, node, kind, sizes);
        if let Some(lines) = &mut self.lines {
            let (first, second) = sizes;
            lines.push(format!("{:>12.6} n{node} {kind} {first} {second}", at.as_secs_f64()));
        }
    }

    pub(crate) fn note_in(
        &mut self,
        at: Duration,
        (node, group): (u64, u32),
        kind: &str,
        sizes: (u64, u64),
    ) {
        self.count(at, node | (u64::from(group) << 32), kind, sizes);
        if let Some(lines) = &mut self.lines {
            let (first, second) = sizes;
            let at = at.as_secs_f64();
            lines.push(format!("{at:>12.6} n{node} g{group} {kind} {first} {second}"));
        }
    }

    fn count(&mut self, at: Duration, source: u64, kind: &str, sizes: (u64, u64)) {
        self.events += 1;
        let nanos = u64::try_from(at.as_nanos()).unwrap_or(u64::MAX);
        for word in [nanos, source, sizes.0, sizes.1] {
            self.fold(word);
        }
        self.fold(bytes_hash(kind.as_bytes()));
    }

    /// Records a message. Only its length enters the hash.
    pub(crate) fn message(&mut self, at: Duration, text: &str) {
        self.fold(u64::try_from(text.len()).unwrap_or(u64::MAX));
        if let Some(lines) = &mut self.lines {
            lines.push(format!("{:>12.6} -- {text}", at.as_secs_f64()));
        }
    }

    /// Records a message that does not enter the hash, and is built only if lines are recorded.
    pub(crate) fn annotate(&mut self, at: Duration, text: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.lines {
            lines.push(format!("{:>12.6} -- {}", at.as_secs_f64(), text()));
        }
    }

    fn fold(&mut self, word: u64) {
        self.hash = Rng::new(self.hash.rotate_left(5) ^ word).next_u64();
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    pub(crate) fn events(&self) -> u64 {
        self.events
    }

    pub(crate) fn take_lines(&mut self) -> Vec<String> {
        self.lines.take().unwrap_or_default()
    }
}
