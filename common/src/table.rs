//! Text tables without borders, with each column as wide as its contents.

use std::fmt;

use comfy_table::CellAlignment;
use comfy_table::presets::NOTHING;

/// A table whose cells may contain untrusted text.
#[derive(Debug)]
pub struct Table {
    table: comfy_table::Table,
}

impl Table {
    /// Creates a table. Each heading begins with its column's alignment, as in `format!`: `<` for left and `>` for
    /// right. A heading may have several lines.
    #[must_use]
    pub fn new(heads: &[impl AsRef<str>]) -> Self {
        let mut table = comfy_table::Table::new();
        table.load_style(NOTHING);
        table.set_header(heads.iter().map(|head| &head.as_ref()[1..]));
        for (column, head) in table.column_iter_mut().zip(heads) {
            column.set_padding((0, 2));
            if head.as_ref().starts_with('>') {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        Self { table }
    }

    /// Appends a row, and escapes its invisible characters.
    pub fn row(&mut self, cells: impl IntoIterator<Item = impl AsRef<str>>) {
        let cells = cells.into_iter();
        self.table
            .add_row(cells.map(|cell| dlm_core::visible(cell.as_ref()).into_owned()));
    }

    /// Formats the table with a blank line above it. Returns an empty string if there are no rows.
    #[must_use]
    pub fn section(&self) -> String {
        match self.table.is_empty() {
            true => String::new(),
            false => format!("\n{self}"),
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.table.trim_fmt())
    }
}

/// Formats a cell whose value may be missing.
#[must_use]
pub fn or_dash(value: Option<impl fmt::Display>) -> String {
    value.map_or_else(|| "-".into(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_cells() {
        let mut table = Table::new(&[">N", "<NAME", ">LOCKS"]);
        table.row(["1", "a", "100000"]);
        table.row(["12", "länger", "5"]);
        let expected = "
 N  NAME     LOCKS
 1  a       100000
12  länger       5
";
        assert_eq!(table.to_string(), expected[1..]);
    }
}
