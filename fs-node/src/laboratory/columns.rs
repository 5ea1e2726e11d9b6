//! Aligns the columns of a table in plain text.

/// Formats each row as a line. The first `text_columns` columns are aligned left, and the numbers after them right.
pub(super) fn align<const N: usize>(rows: &[[String; N]], text_columns: usize) -> Vec<String> {
    let widest = |column: usize| rows.iter().map(|row| row[column].len()).max();
    let widths: [usize; N] = std::array::from_fn(|column| widest(column).unwrap_or(0));
    let line = |row: &[String; N]| {
        let mut line = String::new();
        for (column, (cell, width)) in row.iter().zip(widths).enumerate() {
            line += &match column < text_columns {
                true => format!("{cell:<width$}  "),
                false => format!("{cell:>width$}  "),
            };
        }
        line.trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_aligned_left_and_numbers_right() {
        let rows = [["A", "B", "C"], ["long", "b", "1"], ["a", "b", "100"]];
        let lines = align(&rows.map(|row| row.map(str::to_owned)), 2);
        assert_eq!(lines, ["A     B    C", "long  b    1", "a     b  100"]);
    }
}
