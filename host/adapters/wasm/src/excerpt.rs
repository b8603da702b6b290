//! The part of a guest's standard error that goes into the message of its failure.
//!
//! Go and Rust print the reason before the stack, and Python after it, so both ends are kept. The
//! excerpt is one line, because tables and log lines show it.

use std::collections::VecDeque;

/// Both ends and the cause fit into the 4 KiB of a task's error.
const HEAD_BYTES_MAX: usize = 1 << 10;
const TAIL_BYTES_MAX: usize = 2 << 10;
const LINE_BYTES_MAX: usize = 768;
const SEPARATOR: &str = " | ";

#[derive(Default)]
pub(crate) struct Excerpt {
    head: String,
    tail: VecDeque<String>,
    tail_bytes: usize,
    has_gap: bool,
}

impl Excerpt {
    pub(crate) fn push(&mut self, line: &str) {
        let line = line.trim();
        // Python's underlining means nothing on one line, and a guest cannot print Rust's backtrace.
        let is_underline = line.bytes().all(|byte| matches!(byte, b'^' | b'~'));
        if is_underline || line.starts_with("note: run with `RUST_BACKTRACE") {
            return;
        }
        let line = [&line[..line.floor_char_boundary(LINE_BYTES_MAX)], SEPARATOR].concat();
        if self.tail.is_empty() && self.head.len() + line.len() <= HEAD_BYTES_MAX {
            return self.head.push_str(&line);
        }
        self.tail_bytes += line.len();
        self.tail.push_back(line);
        while self.tail_bytes > TAIL_BYTES_MAX
            && let Some(oldest) = self.tail.pop_front()
        {
            self.tail_bytes -= oldest.len();
            self.has_gap = true;
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.head.is_empty()
    }

    /// Returns the excerpt, followed by the `cause` that the host saw.
    pub(crate) fn explain(&self, cause: &str) -> String {
        let mut text = self.head.clone();
        if self.has_gap {
            text.extend(["...", SEPARATOR]);
        }
        text.extend(self.tail.iter().map(String::as_str));
        text + cause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ends_of_a_long_stack_are_kept() {
        let mut excerpt = Excerpt::default();
        assert_eq!(excerpt.explain("trap"), "trap");
        ["panic: first", "", "  ~~^^"].into_iter().for_each(|line| excerpt.push(line));
        assert_eq!(excerpt.explain("trap"), "panic: first | trap");
        (0..1_000).for_each(|depth| excerpt.push(&format!("\tframe {depth}")));
        let text = excerpt.explain("trap");
        assert!(text.starts_with("panic: first | frame 0 | ") && text.contains(" | ... | "));
        assert!(text.ends_with("frame 999 | trap") && text.len() < 3_100, "{text}");
    }
}
