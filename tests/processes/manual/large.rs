//! Large values, which every procedure has to carry along. They are blobs, so they are not in the log.

use super::Host;

/// Enough values that a procedure cannot keep them all by luck, and what each of them contains.
const EACH: &str = "for number in 1 2 3 4; do yes value-$number | head -c 100000 > large.bin";

impl Host<'_> {
    /// Stores large values, and names them in keys.
    #[track_caller]
    pub(crate) fn store_large_values(&self) {
        self.run(&format!(
            "{EACH}; digest=$(quorate blob put large.bin); quorate kv put large/$number $digest; done"
        ));
    }

    /// Reads the large values back, and compares them.
    #[track_caller]
    pub(crate) fn assert_large_values(&self) {
        self.run(&format!(
            "{EACH}; quorate blob get $(quorate kv get large/$number) | cmp - large.bin >&2; done"
        ));
    }
}
