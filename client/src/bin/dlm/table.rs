//! Human-readable tables, with each column as wide as its contents.

use std::fmt;

/// A table with column headings. A heading that begins with `<` marks a right-aligned column of numbers; `>` marks a
/// left-aligned column of text.
#[derive(Debug)]
pub(crate) struct Table {
    heads: &'static [&'static str],
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) const fn new(heads: &'static [&'static str]) -> Self {
        Self {
            heads,
            rows: Vec::new(),
        }
    }

    /// Appends a row, which must have one cell per heading.
    pub(crate) fn row<const CELLS: usize>(&mut self, cells: [String; CELLS]) {
        debug_assert_eq!(CELLS, self.heads.len());
        // Escape before measuring, so that the columns are wide enough.
        let cells = cells.map(|cell| dlm_core::visible(&cell).into_owned());
        self.rows.push(cells.into());
    }

    /// Formats the table with a blank line above it. Returns an empty string if there are no rows.
    pub(crate) fn section(&self) -> String {
        match self.rows.is_empty() {
            true => String::new(),
            false => format!("\n{self}"),
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let titles: Vec<String> = self.heads.iter().map(|head| head[1..].to_owned()).collect();
        let lines = || std::iter::once(&titles).chain(&self.rows);
        let wide = |column: usize| {
            let cells = lines().filter_map(|line| line.get(column));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..self.heads.len()).map(wide).collect();
        for line in lines() {
            let mut text = String::new();
            for ((cell, head), &wide) in line.iter().zip(self.heads).zip(&widths) {
                text += &match head.starts_with('<') {
                    true => format!("{cell:>wide$}  "),
                    false => format!("{cell:<wide$}  "),
                };
            }
            writeln!(f, "{}", text.trim_end())?;
        }
        Ok(())
    }
}

/// Formats a cell whose value may be missing.
pub(crate) fn or_dash(value: Option<impl fmt::Display>) -> String {
    value.map_or_else(|| "-".into(), |value| value.to_string())
}

/// Formats a duration briefly: `310 ms`, `4.3 s`, `12 min`, `5 h`, `3 d`.
pub(crate) fn seconds(us: u64) -> String {
    const SECOND: u64 = 1_000_000;
    match us / SECOND {
        0 => format!("{} ms", us / 1000),
        1..100 => format!("{:.1} s", us as f64 / SECOND as f64),
        s @ 100..6000 => format!("{} min", s / 60),
        s @ 6000..172_800 => format!("{} h", s / 3600),
        s => format!("{} d", s / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_cells() {
        let mut table = Table::new(&["<N", ">NAME", "<LOCKS"]);
        table.row(["1".into(), "a".into(), "100000".into()]);
        table.row(["12".into(), "länger".into(), "5".into()]);
        let expected = "
 N  NAME     LOCKS
 1  a       100000
12  länger       5
";
        assert_eq!(table.to_string(), expected[1..]);
    }

    #[test]
    fn times_are_short() {
        for (us, text) in [
            (310_400, "310 ms"),
            (4_260_000, "4.3 s"),
            (150_000_000, "2 min"),
            (7_300_000_000, "2 h"),
            (200_000_000_000, "2 d"),
        ] {
            assert_eq!(seconds(us), text);
        }
    }
}
