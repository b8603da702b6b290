//! The standard `process_` metrics of Prometheus. Those that need `/proc` are absent without it.

use std::fs;
use std::time::Duration;

use quorate_types::metrics::Page;
use rustix::process::{Resource, getrlimit};

/// The unit of the times in `/proc/self/stat`, which Linux fixes at 100 Hz.
const TICK_MS: u64 = 10;

pub(super) fn write(page: &mut Page) {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    if let Some((cpu, since_boot)) = times(&read("/proc/self/stat")) {
        let help = "User and system CPU time.";
        page.counter("process_cpu_seconds_total", help, cpu.as_secs_f64());
        if let Some(boot) = value_of(&read("/proc/stat"), "btime ") {
            let start = (Duration::from_secs(boot) + since_boot).as_secs_f64();
            page.gauge("process_start_time_seconds", "Start time since the Unix epoch.", start);
        }
    }
    let status = read("/proc/self/status");
    let bytes = |key| value_of(&status, key).map(|kib| kib << 10);
    let open = fs::read_dir("/proc/self/fd").ok().and_then(|all| u64::try_from(all.count()).ok());
    for (name, help, value) in [
        ("process_resident_memory_bytes", "Resident memory.", bytes("VmRSS:")),
        ("process_virtual_memory_bytes", "Virtual memory.", bytes("VmSize:")),
        ("process_threads", "Operating system threads.", value_of(&status, "Threads:")),
        ("process_open_fds", "Open file descriptors.", open),
        ("process_max_fds", "Limit on open file descriptors.", getrlimit(Resource::Nofile).current),
    ] {
        if let Some(value) = value {
            page.gauge(name, help, value);
        }
    }
}

/// The resident memory that no file backs.
pub(crate) fn anonymous_bytes() -> Option<u64> {
    value_of(&fs::read_to_string("/proc/self/status").ok()?, "RssAnon:").map(|kib| kib << 10)
}

/// Returns the CPU time, and the start time since boot, from the text of `/proc/self/stat`.
fn times(stat: &str) -> Option<(Duration, Duration)> {
    // The second field is the program's name, which may contain spaces and parentheses.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| {
        let ticks: u64 = fields.get(number - 3)?.parse().ok()?;
        Some(Duration::from_millis(ticks * TICK_MS))
    };
    Some((field(14)? + field(15)?, field(22)?))
}

fn value_of(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_follow_any_program_name() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 80 0 0 0 150 25 9 9 20 0 4 0 300 1000 10";
        assert_eq!(times(stat), Some((Duration::from_millis(1750), Duration::from_secs(3))));
        assert_eq!(times(""), None);
    }
}
