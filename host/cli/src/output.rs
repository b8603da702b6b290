//! Command output: tables or JSON on standard output, notices and errors on standard error.

use std::io::{self, Write as _};

use clap::ValueEnum;
use serde::Serialize;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Aligned columns.
    #[default]
    Table,
    /// One JSON document.
    Json,
    /// One JSON document per line, and one line per item.
    Jsonl,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Output {
    format: Format,
}

/// A text table: either rows under headers, or the fields of one item.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
    notes: Vec<String>,
}

impl Table {
    pub(crate) fn new(headers: &[&str]) -> Self {
        Self { rows: vec![headers.iter().map(ToString::to_string).collect()], notes: Vec::new() }
    }

    /// A table without headers, for name and value pairs.
    pub(crate) fn fields() -> Self {
        Self::default()
    }

    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().collect());
    }

    pub(crate) fn field(&mut self, name: &str, value: impl ToString) {
        self.row([name.to_owned(), value.to_string()]);
    }

    pub(crate) fn note(&mut self, text: String) {
        self.notes.push(text);
    }

    /// Renders the aligned rows, without trailing padding, and then the notes.
    fn lines(&self) -> Vec<String> {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column| {
            let cells = self.rows.iter().filter_map(|row| row.get(column));
            cells.map(|cell: &String| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..columns).map(width).collect();
        let line = |row: &Vec<String>| {
            let padded = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
            padded.collect::<Vec<_>>().join("  ").trim_end().to_owned()
        };
        self.rows.iter().map(line).chain(self.notes.iter().cloned()).collect()
    }
}

impl Output {
    pub(crate) const fn new(format: Format) -> Self {
        Self { format }
    }

    pub(crate) fn is_json(self) -> bool {
        self.format != Format::Table
    }

    pub(crate) fn item<T: Serialize>(
        self,
        value: &T,
        table: impl FnOnce(&T) -> Table,
    ) -> anyhow::Result<()> {
        match self.format {
            Format::Table => self.table(&table(value)),
            Format::Json => line(&serde_json::to_string_pretty(value)?),
            Format::Jsonl => line(&serde_json::to_string(value)?),
        }
    }

    /// Prints a list: `document` as JSON, or `items` as a table or as JSON lines.
    pub(crate) fn list<W: Serialize, T: Serialize>(
        self,
        document: &W,
        items: &[T],
        table: impl FnOnce(&[T]) -> Table,
    ) -> anyhow::Result<()> {
        match self.format {
            Format::Table => self.table(&table(items)),
            Format::Json => line(&serde_json::to_string_pretty(document)?),
            Format::Jsonl => items.iter().try_for_each(|item| line(&serde_json::to_string(item)?)),
        }
    }

    /// Prints one line of a stream. Both JSON formats use one document per line.
    pub(crate) fn emit<T: Serialize>(
        self,
        item: &T,
        render: impl FnOnce(&T) -> String,
    ) -> anyhow::Result<()> {
        match self.format {
            Format::Table => line(&render(item)),
            Format::Json | Format::Jsonl => line(&serde_json::to_string(item)?),
        }
    }

    /// Prints a status line. With JSON output it goes to standard error.
    pub(crate) fn info(self, text: &str) -> anyhow::Result<()> {
        if self.is_json() {
            notice(text);
            return Ok(());
        }
        line(text)
    }

    fn table(self, table: &Table) -> anyhow::Result<()> {
        table.lines().iter().try_for_each(|text| line(text))
    }
}

fn line(text: &str) -> anyhow::Result<()> {
    raw(format!("{text}\n").as_bytes())
}

/// Writes bytes to standard output unchanged. Exits quietly if the reader has closed the pipe.
pub(crate) fn raw(bytes: &[u8]) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            // `head` and `grep -q` close the pipe early, which is not a failure of this command.
            std::process::exit(0)
        }
        result => Ok(result?),
    }
}

/// Joins items for one cell: `1,3,5`.
pub(crate) fn comma_list(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

pub(crate) fn notice(text: &str) {
    // A closed standard error is not worth failing for.
    writeln!(std::io::stderr(), "{text}").ok();
}

#[cfg(test)]
mod tests {
    use super::Table;

    #[test]
    fn columns_fit_widest_cell() {
        let mut table = Table::new(&["ID", "STATE", "QUEUE"]);
        table.row(["t1".to_owned(), "completed".to_owned(), "default".to_owned()]);
        table.row(["größer".to_owned(), "queued".to_owned(), String::new()]);
        assert_eq!(
            table.lines(),
            ["ID      STATE      QUEUE", "t1      completed  default", "größer  queued"]
        );
    }
}
