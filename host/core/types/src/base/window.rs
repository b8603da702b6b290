//! Flow control for everything that a node streams to a reader: events, output and HTTP responses.
//!
//! The sender stays at most a window ahead of the reader. The reader's node reports its total after
//! each quarter of the window, so a reader that keeps up never stops the sender.

/// The sender's side of a window of `SIZE` bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Window<const SIZE: u64> {
    sent: u64,
    read: u64,
}

impl<const SIZE: u64> Window<SIZE> {
    /// The total that has been sent, which is the offset of the next byte.
    pub const fn sent(&self) -> u64 {
        self.sent
    }

    /// Counts bytes as sent.
    pub const fn on_sent(&mut self, bytes: u64) {
        self.sent = self.sent.saturating_add(bytes);
    }

    /// Takes the reader's total. Reports may repeat, or arrive out of order.
    pub fn on_read(&mut self, total: u64) {
        self.read = self.read.max(total);
    }

    /// Whether the sender must wait for the reader.
    pub const fn is_full(&self) -> bool {
        self.sent.saturating_sub(self.read) > SIZE
    }
}

/// The reader's side of a window of `SIZE` bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadCount<const SIZE: u64> {
    read: u64,
    reported: u64,
}

impl<const SIZE: u64> ReadCount<SIZE> {
    /// Counts bytes as read. Returns the total if it is time to report it.
    pub const fn add(&mut self, bytes: u64) -> Option<u64> {
        self.read = self.read.saturating_add(bytes);
        if self.read - self.reported < SIZE / 4 {
            return None;
        }

        self.reported = self.read;
        Some(self.read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sender_waits_only_for_a_reader_that_falls_behind() {
        let mut window = Window::<100>::default();
        let mut reader = ReadCount::<100>::default();
        let mut reports = 0;
        for _ in 0..1_000 {
            window.on_sent(5);
            assert!(!window.is_full());
            if let Some(total) = reader.add(5) {
                window.on_read(total);
                reports += 1;
            }
        }
        assert_eq!(reports, 200);

        window.on_sent(101);
        window.on_read(0);
        assert!(window.is_full());
    }
}
