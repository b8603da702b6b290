//! Text tables whose cells are escaped.

use comfy_table::presets::NOTHING;

use quorate_types::text::clipped;

use super::escape;

/// comfy-table wraps a cell of more than 65,535 columns onto a new line, so a long cell is cut.
const CELL_BYTES_MAX: usize = 60_000;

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

    /// Adds a line below the rows.
    pub(crate) fn note(&mut self, text: String) {
        self.notes.push(text);
    }

    /// Renders the aligned rows, without trailing padding, and then the notes.
    pub(super) fn lines(&self) -> Vec<String> {
        let mut table = comfy_table::Table::new();
        table.load_style(NOTHING);
        table.add_rows(self.rows.iter().map(|row| row.iter().map(|cell| cell_text(cell))));
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        let rows = table.lines().map(|line| line.trim_end().to_owned());
        rows.chain(self.notes.iter().map(|note| escape(note).into_owned())).collect()
    }
}

fn cell_text(cell: &str) -> String {
    let text = escape(cell).into_owned();
    if text.len() <= CELL_BYTES_MAX {
        return text;
    }
    clipped(text, CELL_BYTES_MAX) + "… (use -o json to see the rest)"
}

#[cfg(test)]
mod tests {
    use super::Table;

    #[test]
    fn columns_fit_widest_cell() {
        let mut table = Table::new(&["ID", "STATE", "QUEUE"]);
        table.row(["t1".to_owned(), "completed".to_owned(), "default".to_owned()]);
        table.row(["größer".to_owned(), "queued".to_owned(), String::new()]);
        table.row(["日本".to_owned(), "short".to_owned()]);
        assert_eq!(
            table.lines(),
            [
                "ID      STATE      QUEUE",
                "t1      completed  default",
                "größer  queued",
                "日本    short"
            ]
        );
        assert_eq!(Table::fields().lines(), Vec::<String>::new());
    }

    #[test]
    fn very_long_cell_stays_on_its_line() {
        let (mut table, long) = (Table::fields(), "x".repeat(70_000));
        table.field("error", &long);
        table.field(&long, "value");
        let lines = table.lines();
        assert!(lines.len() == 2 && lines[0].ends_with("the rest)") && lines[1].ends_with("value"));
    }
}
