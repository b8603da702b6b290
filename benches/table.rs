//! Prints results as a Markdown table, or with `--json` as one JSON object per row.

use serde_json::{Map, Value};

/// Prints one line of a result.
#[expect(clippy::print_stdout, reason = "a benchmark reports on standard output")]
pub fn line(text: &str) {
    println!("{text}");
}

/// Prints a line of prose, unless the output is JSON.
pub fn note(text: &str) {
    if !wants_json() {
        line(text);
    }
}

fn wants_json() -> bool {
    std::env::args().any(|arg| arg == "--json")
}

/// A table that is printed row by row, as results arrive.
#[derive(Clone, Debug)]
pub struct Table {
    bench: &'static str,
    headers: Vec<&'static str>,
    json: bool,
}

impl Table {
    /// Prints the header.
    pub fn start(bench: &'static str, headers: &[&'static str]) -> Self {
        let table = Self { bench, headers: headers.to_vec(), json: wants_json() };
        if !table.json {
            line(&table.format_header());
        }
        table
    }

    /// Prints a row.
    ///
    /// # Panics
    /// If the number of cells differs from the number of columns.
    pub fn row(&self, cells: impl IntoIterator<Item = Value>) {
        line(&self.format_row(cells.into_iter().collect()));
    }

    fn format_header(&self) -> String {
        let names: Vec<String> = self.headers.iter().map(|header| padded(header, header)).collect();
        // Columns are right-aligned.
        let rules: Vec<String> =
            names.iter().map(|name| format!("{}:", "-".repeat(name.chars().count() + 1))).collect();
        format!("\n| {} |\n|{}|", names.join(" | "), rules.join("|"))
    }

    fn format_row(&self, cells: Vec<Value>) -> String {
        assert_eq!(
            cells.len(),
            self.headers.len(),
            "expected one cell for each of {:?}",
            self.headers
        );
        let named = self.headers.iter().copied().zip(cells);
        if self.json {
            let mut object = Map::new();
            object.insert("bench".to_owned(), self.bench.into());
            object.extend(named.map(|(header, cell)| (header.to_owned(), cell)));
            return Value::Object(object).to_string();
        }
        let cells: Vec<String> = named.map(|(header, cell)| padded(&text(&cell), header)).collect();
        format!("| {} |", cells.join(" | "))
    }
}

/// Pads a cell to the width of its header, so that the table is readable in a terminal.
fn padded(text: &str, header: &str) -> String {
    format!("{text:>width$}", width = header.chars().count().max(7))
}

/// Formats a cell.
fn text(cell: &Value) -> String {
    match cell {
        Value::Null => "-".to_owned(),
        Value::Bool(_) | Value::Array(_) | Value::Object(_) => cell.to_string(),
        Value::String(text) => text.clone(),
        Value::Number(number) => number.as_u64().map_or_else(
            || digits(number.as_f64().unwrap_or(f64::NAN)),
            |whole| grouped(&whole.to_string()),
        ),
    }
}

/// Formats a number with two decimals below 10, one below 100, and none from there on.
pub fn digits(number: f64) -> String {
    match number.abs() {
        ..9.995 => format!("{number:.2}"),
        ..99.95 => format!("{number:.1}"),
        _more => grouped(&format!("{number:.0}")),
    }
}

/// Inserts thousands separators.
fn grouped(whole: &str) -> String {
    let mut text = String::new();
    for (at, digit) in whole.chars().enumerate() {
        if at > 0 && (whole.len() - at).is_multiple_of(3) && !text.ends_with('-') {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(json: bool) -> Table {
        Table { bench: "kv", headers: vec!["way", "clients", "puts/s", "p50 ms"], json }
    }

    fn cells() -> Vec<Value> {
        vec!["stream".into(), 1_024.into(), 38_959.4.into(), 0.456.into()]
    }

    #[test]
    fn formats_markdown() {
        let header = "\n|     way | clients |  puts/s |  p50 ms |\n|--------:|--------:|--------:|--------:|";
        assert_eq!(table(false).format_header(), header);
        let row = "|  stream |   1,024 |  38,959 |    0.46 |";
        assert_eq!(table(false).format_row(cells()), row);
    }

    #[test]
    fn formats_json() {
        let formatted = table(true).format_row(cells());
        let read: Value = serde_json::from_str(&formatted).unwrap();
        let whole = serde_json::json!({
            "bench": "kv", "way": "stream", "clients": 1_024, "puts/s": 38_959.4, "p50 ms": 0.456
        });
        assert_eq!(read, whole);
    }

    #[test]
    fn rounds_and_groups_numbers() {
        let formatted = [0.004, 9.99, 9.996, 42.04, 99.96, 1_234_567.8, -1_000.0].map(digits);
        assert_eq!(formatted, ["0.00", "9.99", "10.0", "42.0", "100", "1,234,568", "-1,000"]);
        assert_eq!(text(&Value::from(999)), "999");
        assert_eq!(text(&Value::Null), "-");
    }
}
