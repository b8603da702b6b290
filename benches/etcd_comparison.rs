//! Formats Quorate's and etcd's put throughput from one run side by side, with their ratios.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::Value;

use super::table::digits;

/// The result of one request mode at one number of clients.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    /// The request mode, a key of `MODES`.
    pub mode: String,
    /// Concurrent clients.
    pub clients: u64,
    /// Puts per second.
    pub rate: f64,
    /// Median request latency in milliseconds.
    pub p50: f64,
    /// 99th percentile of request latency in milliseconds.
    pub p99: f64,
}

impl Row {
    /// Parses one JSON row of a table. Returns `None` for any other line.
    pub fn read(line: &str) -> Option<Self> {
        let value: Value = serde_json::from_str(line).ok()?;
        let number = |name: &str| value[name].as_f64();
        Some(Self {
            mode: value["way"].as_str()?.to_owned(),
            clients: value["clients"].as_u64()?,
            rate: number("puts/s")?,
            p50: number("p50 ms")?,
            p99: number("p99 ms")?,
        })
    }
}

/// Request modes and their labels, in the order of printing. With TLS, etcd encrypts both peer and
/// client traffic. Quorate always encrypts peer traffic.
const MODES: [(&str, &str); 7] = [
    ("etcd", "etcd"),
    ("etcd-tls", "etcd with TLS"),
    ("stream", "Quorate, stream"),
    ("http", "Quorate, HTTP"),
    ("etcd-txn64", "etcd, transactions of 64"),
    ("etcd-tls-txn64", "etcd with TLS, transactions of 64"),
    ("batch64", "Quorate, batches of 64"),
];

/// A row of ratios: the etcd mode to divide by, the quantity, and the label.
type Ratio = (&'static str, fn(&Row) -> f64, &'static str);

const STREAM_RATIOS: &[Ratio] = &[
    ("etcd", |row| row.rate, "× etcd"),
    ("etcd-tls", |row| row.rate, "× etcd with TLS"),
    ("etcd", |row| row.p99, "p99 × etcd"),
    ("etcd-tls", |row| row.p99, "p99 × etcd with TLS"),
];
const HTTP_RATIOS: &[Ratio] =
    &[("etcd", |row| row.rate, "× etcd"), ("etcd-tls", |row| row.rate, "× etcd with TLS")];
const BATCH_RATIOS: &[Ratio] = &[
    ("etcd-txn64", |row| row.rate, "× etcd transactions"),
    ("etcd-tls-txn64", |row| row.rate, "× etcd transactions with TLS"),
    ("etcd", |row| row.rate, "× etcd single puts"),
    ("etcd-tls", |row| row.rate, "× etcd single puts with TLS"),
];

type Rows<'r> = BTreeMap<(&'r str, u64), &'r Row>;

/// Formats the rows as a Markdown table, with the ratios below each of Quorate's rows.
pub fn compare(rows: &[Row]) -> String {
    let rows: Rows<'_> = rows.iter().map(|row| ((row.mode.as_str(), row.clients), row)).collect();
    let mut clients: Vec<u64> = rows.keys().map(|(_mode, clients)| *clients).collect();
    clients.sort_unstable();
    clients.dedup();
    let headers: String = clients.iter().map(|clients| format!(" {clients} |")).collect();
    let rules = "---:|".repeat(clients.len());
    let mut text = format!("| puts/s (p50 / p99 ms) by clients |{headers}\n|---|{rules}\n");
    for (mode, name) in MODES {
        if !rows.keys().any(|(one, _clients)| *one == mode) {
            continue;
        }
        let result = |clients: &u64| cell(rows.get(&(mode, *clients)).map(|row| summary(row)));
        add(&mut text, name, clients.iter().map(result));
        for (peer, quantity, name) in ratios(mode) {
            let ratio = |clients: &u64| {
                let (ours, theirs) = (rows.get(&(mode, *clients))?, rows.get(&(*peer, *clients))?);
                Some(digits(quantity(ours) / quantity(theirs)))
            };
            add(&mut text, name, clients.iter().map(|clients| cell(ratio(clients))));
        }
    }
    text
}

fn ratios(mode: &str) -> &'static [Ratio] {
    match mode {
        "stream" => STREAM_RATIOS,
        "http" => HTTP_RATIOS,
        "batch64" => BATCH_RATIOS,
        _etcd => &[],
    }
}

fn summary(row: &Row) -> String {
    format!("{} ({} / {})", digits(row.rate), digits(row.p50), digits(row.p99))
}

fn cell(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

fn add(text: &mut String, name: &str, cells: impl Iterator<Item = String>) {
    let cells: Vec<String> = cells.collect();
    writeln!(text, "| {name} | {} |", cells.join(" | ")).unwrap_or_default();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(mode: &str, clients: u64, rate: f64, p99: f64) -> Row {
        Row { mode: mode.to_owned(), clients, rate, p50: p99 / 2.0, p99 }
    }

    #[test]
    fn parses_json_rows() {
        let line = r#"{"bench":"kv","way":"http","clients":16,"puts/s":9.5,"p50 ms":1,"p99 ms":4}"#;
        let read = Row::read(line);
        assert_eq!(read, Some(Row { p50: 1.0, ..row("http", 16, 9.5, 4.0) }));
        assert_eq!(Row::read("   Compiling peer-etcd v0.1.0"), None);
        assert_eq!(Row::read(r#"{"bench":"failover","act":"killed"}"#), None);
    }

    #[test]
    fn prints_ratios_to_etcd_with_and_without_tls() {
        let rows = [
            row("etcd", 1, 1_000.0, 2.0),
            row("etcd-tls", 1, 800.0, 1.0),
            row("stream", 1, 1_200.0, 1.5),
        ];
        let text = compare(&rows);
        for line in [
            "| etcd | 1,000 (1.00 / 2.00) |",
            "| Quorate, stream | 1,200 (0.75 / 1.50) |",
            "| × etcd | 1.20 |",
            "| × etcd with TLS | 1.50 |",
            "| p99 × etcd | 0.75 |",
            "| p99 × etcd with TLS | 1.50 |",
        ] {
            assert!(text.lines().any(|one| one == line), "no `{line}` in\n{text}");
        }
        assert!(!text.contains("HTTP") && !text.contains("http"), "unmeasured mode in: {text}");
    }

    #[test]
    fn omits_ratio_when_one_side_is_missing() {
        let rows = [row("etcd", 1, 1_000.0, 2.0), row("stream", 64, 5_000.0, 2.0)];
        let text = compare(&rows);
        assert!(text.contains("| Quorate, stream | - | 5,000 (1.00 / 2.00) |"), "{text}");
        assert!(text.contains("| × etcd | - | - |"), "{text}");
    }
}
