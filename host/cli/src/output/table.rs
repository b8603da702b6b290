//! Text tables whose cells are escaped.

use comfy_table::presets::NOTHING;

use quorate_types::text::clipped;

use super::{escape, style};

/// comfy-table wraps a cell of more than 65,535 columns onto a new line, so a long cell is cut.
const CELL_BYTES_MAX: usize = 60_000;

/// A text table: either rows under headers, or the fields of one item.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
    notes: Vec<String>,
    has_headers: bool,
}

impl Table {
    pub(crate) fn new(headers: &[&str]) -> Self {
        let rows = vec![headers.iter().map(ToString::to_string).collect()];
        Self { rows, notes: Vec::new(), has_headers: true }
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

    /// Like [`Self::lines`], with bold headers and coloured states. Colour is added after the
    /// layout, so it takes no width.
    pub(super) fn coloured_lines(&self) -> Vec<String> {
        let mut lines = self.lines();
        for (number, (line, row)) in lines.iter_mut().zip(&self.rows).enumerate() {
            *line = match (self.has_headers, number) {
                (true, 0) => style::paint(line, style::HEADING),
                (true, _) => paint_row(line, row, |column| self.rows[0].get(column)),
                (false, _) => paint_row(line, row, |column| row.first().filter(|_| column > 0)),
            };
        }
        lines
    }
}

/// Colours the cells of `row` in its rendered `line`. `name_of` names a column.
fn paint_row<'a>(
    line: &str,
    row: &[String],
    name_of: impl Fn(usize) -> Option<&'a String>,
) -> String {
    let (mut painted, mut rest) = (String::new(), line);
    for (column, cell) in row.iter().enumerate() {
        let text = cell_text(cell);
        let text = text.trim();
        let Some((padding, after)) = rest.split_once(text) else { break };
        let colour = name_of(column).and_then(|name| style::of_cell(name, text));
        painted += padding;
        painted += &colour.map_or_else(|| text.to_owned(), |colour| style::paint(text, colour));
        rest = after;
    }
    painted + rest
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
    fn only_headers_and_states_are_coloured() {
        let mut table = Table::new(&["NAME", "NOTE", "STATE"]);
        table.row(["completed", "", "completed"].map(str::to_owned));
        assert_eq!(
            table.coloured_lines(),
            ["\x1b[1mNAME       NOTE  STATE\x1b[0m", "completed        \x1b[32mcompleted\x1b[0m"]
        );
        let mut fields = Table::fields();
        fields.field("queue", "down");
        fields.field("state", "down");
        assert_eq!(fields.coloured_lines(), ["queue  down", "state  \x1b[31mdown\x1b[0m"]);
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
