//! A table in plain text, with columns as wide as what stands in them.

use std::fmt;

/// Lines of cells, the heads first. The first two columns are text, all others numbers.
pub(super) struct Table<const COLUMNS: usize>(Vec<[String; COLUMNS]>);

impl<const COLUMNS: usize> Table<COLUMNS> {
    pub(super) fn new(
        heads: [&str; COLUMNS],
        rows: impl Iterator<Item = [String; COLUMNS]>,
    ) -> Self {
        let heads = heads.map(str::to_owned);
        Self([heads].into_iter().chain(rows).collect())
    }
}

impl<const COLUMNS: usize> fmt::Display for Table<COLUMNS> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let wide = |column: usize| self.0.iter().map(|line| line[column].len()).max();
        let widths: [usize; COLUMNS] = std::array::from_fn(|column| wide(column).unwrap_or(0));
        for line in &self.0 {
            let mut text = String::new();
            for (column, (cell, width)) in line.iter().zip(widths).enumerate() {
                text += &match column {
                    0 | 1 => format!("{cell:<width$}  "),
                    _ => format!("{cell:>width$}  "),
                };
            }
            writeln!(f, "{}", text.trim_end())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stands_left_and_numbers_right() {
        let line = |cells: [&str; 3]| cells.map(str::to_owned);
        let rows = [line(["long", "b", "1"]), line(["a", "b", "100"])];
        let table = Table::new(["A", "B", "C"], rows.into_iter());
        let expected = "A     B    C\nlong  b    1\na     b  100\n";
        assert_eq!(table.to_string(), expected);
    }
}
