//! HTML building blocks for the status page. They escape all text, so that names chosen by clients never become markup.

use std::fmt::Write;

/// Escapes text for an element or a quoted attribute.
pub(super) fn escaped(text: &str) -> String {
    let printable = dlm_core::visible(text).replace(char::is_control, "?");
    html_escape::encode_quoted_attribute(&printable).into_owned()
}

pub(super) enum Cell {
    Text(String),
    /// A link to another page of this server.
    Link {
        text: String,
        address: String,
    },
    /// Right-aligned, so that digits line up.
    Number(u64),
}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<&str> for Cell {
    fn from(text: &str) -> Self {
        Self::Text(text.into())
    }
}

impl From<u64> for Cell {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

impl From<u32> for Cell {
    fn from(number: u32) -> Self {
        Self::Number(number.into())
    }
}

/// Renders a table. Rows beyond `rows_max` are only counted.
pub(super) fn table<const N: usize>(
    caption: &str,
    columns: [&str; N],
    rows: Vec<[Cell; N]>,
    rows_max: usize,
) -> String {
    let mut html = format!("<table><caption>{}</caption><thead><tr>", escaped(caption));
    for column in columns {
        write!(html, "<th scope=\"col\">{}</th>", escaped(column)).expect("writing to a string");
    }
    html.push_str("</tr></thead><tbody>\n");
    let left_out = rows.len().saturating_sub(rows_max);
    for row in rows.into_iter().take(rows_max) {
        html.push_str("<tr>");
        for cell in row {
            match cell {
                Cell::Text(text) => write!(html, "<td>{}</td>", escaped(&text)),
                Cell::Link { text, address } => write!(
                    html,
                    "<td><a class=\"history\" href=\"{}\">{}</a></td>",
                    escaped(&address),
                    escaped(&text)
                ),
                Cell::Number(number) => write!(html, "<td class=\"number\">{number}</td>"),
            }
            .expect("writing to a string");
        }
        html.push_str("</tr>\n");
    }
    html.push_str("</tbody></table>\n");
    if left_out > 0 {
        html.push_str(&paragraph(
            "note",
            &format!("{left_out} more are not shown"),
        ));
    }
    html
}

pub(super) fn paragraph(class: &str, text: &str) -> String {
    format!("<p class=\"{class}\">{}</p>\n", escaped(text))
}

/// Renders a list, or nothing if it is empty.
pub(super) fn list(class: &str, lines: impl IntoIterator<Item = String>) -> String {
    let lines: String = lines
        .into_iter()
        .map(|line| format!("<li>{}</li>\n", escaped(&line)))
        .collect();
    match &lines[..] {
        "" => lines,
        lines => format!("<ul class=\"{class}\">\n{lines}</ul>\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped() {
        let name = "<img src=x onerror='a'>&\"\u{7}";
        let html = table("a < b", ["name"], vec![[name.into()]], 5);
        assert!(html.contains("&lt;img src=x onerror=&#x27;a&#x27;&gt;&amp;&quot;?</td>"));
        assert!(html.contains("a &lt; b") && !html.contains("<img"));
        assert!(list("x", ["<b>".to_owned()]).contains("&lt;b&gt;"));
        assert_eq!(list("x", []), "");
    }

    #[test]
    fn a_long_table_counts_its_omitted_rows() {
        let html = table("t", ["n"], (0..7_u32).map(|n| [n.into()]).collect(), 5);
        assert_eq!(html.matches("<td").count(), 5);
        assert!(html.contains("2 more are not shown"));
    }
}
