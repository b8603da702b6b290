//! Memory and CPU usage of a process, read from Linux's `/proc`.

use std::time::Duration;

/// `USER_HZ`: ticks per second in `/proc/PID/stat`, regardless of the kernel's tick rate.
const TICKS: u64 = 100;

/// Resource usage of one process at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Resident set size in bytes.
    pub rss: u64,
    /// Peak resident set size in bytes.
    pub peak_rss: u64,
    /// CPU time of all threads.
    pub cpu: Duration,
}

impl Usage {
    /// Reads the usage of a process.
    ///
    /// # Panics
    /// If the process does not exist.
    pub fn of(pid: u32) -> Self {
        let read = |name: &str| {
            let file = format!("/proc/{pid}/{name}");
            std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{file}: {error}"))
        };
        Self::parse(&read("status"), &read("stat"))
            .unwrap_or_else(|| panic!("cannot parse /proc/{pid}"))
    }

    fn parse(status: &str, stat: &str) -> Option<Self> {
        let bytes = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name))?;
            Some(line.trim().strip_suffix(" kB")?.trim().parse::<u64>().ok()? << 10)
        };
        // The second field is the process name, which may contain spaces and parentheses.
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
        let mut ticks = || fields.next()?.parse::<u64>().ok();
        let cpu = Duration::from_millis((ticks()? + ticks()?) * 1_000 / TICKS);
        Some(Self { rss: bytes("VmRSS:")?, peak_rss: bytes("VmHWM:")?, cpu })
    }
}

/// Converts bytes to MiB.
pub fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_process_names_with_parentheses() {
        let status = "Name:\ta) b\nVmHWM:\t    2048 kB\nVmRSS:\t    1024 kB\n";
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 9 0 0 0 150 25 0 0 20 0 1 0 100 0 0";
        let usage = Usage { rss: 1 << 20, peak_rss: 2 << 20, cpu: Duration::from_millis(1_750) };
        assert_eq!(Usage::parse(status, stat), Some(usage));
        assert_eq!(Usage::parse("", stat), None);
        assert_eq!(mebibytes(3 << 19), 1.5);
    }

    #[test]
    fn reads_own_usage() {
        let usage = Usage::of(std::process::id());
        assert!(usage.rss > 0 && usage.peak_rss >= usage.rss);
    }
}
