//! Draws the screen of `dlm top` into a buffer: deadlocks on top, then the hottest resources, the longest waiters, and
//! the nodes' caches.

use dlm_admin::graph::{Cycle, text, time};
use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Cell, Paragraph, Row, Table, Widget};

use super::detail::{self, FAINT, TITLE};
use super::model::{List, Model, Sort};
use super::nodes::NodeRow;
use crate::caches::percent;

const RED: Style = Style::new().fg(Color::Red);
const BAD: Style = RED.add_modifier(Modifier::BOLD);
const WARNING: Style = Style::new().fg(Color::Yellow);
const SELECTED: Style = Style::new().add_modifier(Modifier::REVERSED);
const SORTED: Style = Style::new().add_modifier(Modifier::BOLD.union(Modifier::UNDERLINED));

/// The maximum number of warnings shown, to leave room for the lists.
const WARNINGS_MAX: usize = 3;

/// Draws the whole screen.
pub(super) fn screen(model: &Model, now_us: u64, area: Rect, to: &mut Buffer) {
    let warnings = model.warnings();
    let cycles = model.cycles();
    let warning_rows = warnings.len().min(WARNINGS_MAX) as u16;
    let deadlock_rows = lines_of(&cycles).min(usize::from(area.height / 3)) as u16;
    let [header, warning_area, deadlocks, middle, help] = area.layout(&Layout::vertical([
        Constraint::Length(1),
        Constraint::Length(warning_rows),
        Constraint::Length(deadlock_rows),
        Constraint::Min(0),
        Constraint::Length(1),
    ]));
    let title = Span::styled("dlm top  ", TITLE);
    Line::from(vec![title, Span::raw(model.header(now_us))]).render(header, to);
    let warnings = warnings.into_iter().take(WARNINGS_MAX);
    let warnings: Vec<Line<'_>> = warnings.map(|one| Line::styled(one, WARNING)).collect();
    Paragraph::new(warnings).render(warning_area, to);
    draw_cycles(&cycles, deadlocks, to);
    match &model.view.detail {
        Some(object) => detail::draw(model, object, now_us, middle, to),
        None => draw_lists(model, now_us, middle, to),
    }
    help_line(model).render(help, to);
    // A zero-width character shares the cell of the character before it.
    for cell in &mut to.content {
        if dlm_core::visible(cell.symbol()) != cell.symbol() {
            cell.set_char(char::REPLACEMENT_CHARACTER);
        }
    }
}

/// Makes a cell from a client-chosen name, escaping invisible characters.
fn name_cell(name: &impl ToString) -> Cell<'static> {
    Cell::from(dlm_core::visible(&name.to_string()).into_owned())
}

fn draw_lists(model: &Model, now_us: u64, area: Rect, to: &mut Buffer) {
    let nodes = model.nodes();
    let waiters = model.waiters().len();
    let third = area.height / 3;
    let wanted = |rows: usize| u16::try_from(rows + 3).unwrap_or(u16::MAX).min(third);
    let [hot, waiting, caches] = area.layout(&Layout::vertical([
        Constraint::Min(0),
        Constraint::Length(wanted(waiters)),
        Constraint::Length(wanted(nodes.len())),
    ]));
    draw_hot(model, now_us, hot, to);
    draw_waiters(model, now_us, waiting, to);
    draw_nodes(&nodes, caches, to);
}

fn lines_of(cycles: &[Cycle]) -> usize {
    cycles.iter().map(|cycle| 1 + cycle.edges.len()).sum()
}

fn draw_cycles(cycles: &[Cycle], area: Rect, to: &mut Buffer) {
    let mut lines = Vec::new();
    for cycle in cycles {
        lines.push(Line::styled(text::title(cycle, cycle.is_suspected()), BAD));
        let edges = cycle.edges.iter();
        lines.extend(edges.map(|edge| Line::styled(format!("  {edge}"), RED)));
    }
    let rows = usize::from(area.height);
    if lines.len() > rows && rows > 0 {
        let left = lines.len() + 1 - rows;
        lines.truncate(rows - 1);
        lines.push(Line::styled(
            format!("{left} more lines: dlm graph --cycles-only"),
            BAD,
        ));
    }
    Paragraph::new(lines).render(area, to);
}

/// Returns the scroll offset that keeps the selected row visible.
const fn first_shown(selected: usize, room: usize) -> usize {
    (selected + 1).saturating_sub(room)
}

/// Draws a title and a table. If the table has the focus, its selected row is in reverse video.
fn draw_table(
    (title, heads): (Line<'_>, Row<'_>),
    (rows, widths): (Vec<Row<'_>>, &[Constraint]),
    selected: Option<usize>,
    (area, to): (Rect, &mut Buffer),
) {
    let [over, under] = area.layout(&Layout::vertical([
        Constraint::Length(1),
        Constraint::Min(0),
    ]));
    title.render(over, to);
    let room = usize::from(under.height.saturating_sub(1));
    let skipped = first_shown(selected.unwrap_or_default(), room);
    let rows = rows.into_iter().enumerate().skip(skipped).take(room);
    let rows = rows.map(|(at, row)| match selected {
        Some(selected) if selected == at => row.style(SELECTED),
        _ => row,
    });
    Widget::render(
        Table::new(rows, widths.to_vec())
            .header(heads)
            .column_spacing(2),
        under,
        to,
    );
}

fn draw_hot(model: &Model, now_us: u64, area: Rect, to: &mut Buffer) {
    let sort = model.view.sort;
    let head = |name: &'static str, by: Sort| {
        let style = if sort == by { SORTED } else { Style::new() };
        let line = Line::styled(name, style);
        Cell::from(if by == Sort::Name {
            line
        } else {
            line.right_aligned()
        })
    };
    let heads = Row::new([
        head("GRANTS/s", Sort::Grants),
        head("WAITS/s", Sort::Waits),
        head("CALLBACKS/s", Sort::Callbacks),
        head("DEMOTIONS/s", Sort::Demotions),
        head("RESOURCE", Sort::Name),
    ]);
    let found = model.hot(now_us);
    let title = match (model.view.filter.as_str(), found.len()) {
        ("", count) => format!("Hottest resources ({count})"),
        (filter, count) => format!("Hottest resources like {filter} ({count})"),
    };
    let rows = found.iter().map(|(object, rates)| {
        Row::new([
            number(rates.grants),
            number(rates.waits),
            number(rates.callbacks),
            number(rates.demotions),
            name_cell(&model.label(object)),
        ])
    });
    let selected = (model.view.list == List::Hot).then(|| model.selected_row(now_us, List::Hot));
    let widths = [8, 7, 11, 11].map(Constraint::Length);
    let widths = [&widths[..], &[Constraint::Min(10)]].concat();
    draw_table(
        (Line::styled(title, TITLE), heads),
        (rows.collect(), &widths),
        selected,
        (area, to),
    );
}

fn draw_waiters(model: &Model, now_us: u64, area: Rect, to: &mut Buffer) {
    let waiters = model.waiters();
    let title = format!("Longest waiters ({})", waiters.len());
    let heads = Row::new(["WAITED", "WHO", "WANTS", "RESOURCE", "BLOCKED BY"]);
    let rows = waiters.iter().map(|one| {
        let more = match one.more {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let blocker = format!("{} ({}){more}", one.blocker, one.object.mode(one.holds));
        let row = Row::new([
            Cell::from(Line::from(time(one.waited_us)).right_aligned()),
            name_cell(&one.task),
            Cell::from(one.object.mode(one.wants)),
            name_cell(&model.label(&one.object)),
            name_cell(&blocker),
        ]);
        if one.in_cycle { row.style(RED) } else { row }
    });
    let selected =
        (model.view.list == List::Waiters).then(|| model.selected_row(now_us, List::Waiters));
    let widths = [
        Constraint::Length(7),
        Constraint::Fill(2),
        Constraint::Length(7),
        Constraint::Fill(3),
        Constraint::Fill(3),
    ];
    draw_table(
        (Line::styled(title, TITLE), heads),
        (rows.collect(), &widths),
        selected,
        (area, to),
    );
}

fn draw_nodes(nodes: &[NodeRow], area: Rect, to: &mut Buffer) {
    let right = |name: &'static str| Cell::from(Line::from(name).right_aligned());
    let heads = Row::new([
        Cell::from("NODE"),
        right("GLOCKS"),
        right("REQUESTS/s"),
        right("HITS"),
        right("DEMOTIONS/s"),
        right("CALLBACKS/s"),
    ]);
    let rows = nodes.iter().map(|node| {
        let rate = |rate: Option<f64>| rate.map_or_else(dash, number);
        if node.silent {
            return Row::new([format!("{} did not respond", node.name)]).style(WARNING);
        }
        Row::new([
            name_cell(&node.name),
            Cell::from(Line::from(node.glocks.to_string()).right_aligned()),
            rate(node.requests),
            Cell::from(Line::from(percent(node.hits)).right_aligned()),
            rate(node.demotions),
            rate(node.callbacks),
        ])
    });
    let widths = [8, 10, 8, 11, 11].map(Constraint::Length);
    let widths = [&[Constraint::Max(30)], &widths[..]].concat();
    let title = Line::styled("Node caches", TITLE);
    draw_table((title, heads), (rows.collect(), &widths), None, (area, to));
}

/// Formats a rate: with one decimal below 10, and faint if it is zero.
fn number(rate: f64) -> Cell<'static> {
    let (text, style) = match rate {
        0.0 => ("0".to_owned(), FAINT),
        ..10.0 => (format!("{rate:.1}"), Style::new()),
        _ => (format!("{rate:.0}"), Style::new()),
    };
    Cell::from(Line::styled(text, style).right_aligned())
}

fn dash() -> Cell<'static> {
    Cell::from(Line::styled("-", FAINT).right_aligned())
}

fn help_line(model: &Model) -> Line<'static> {
    let view = &model.view;
    if view.is_typing() {
        let typed = format!("/{}_", view.filter);
        let what =
            "   part of a name, or a pattern with * and ?; Enter to keep it, Esc to leave it";
        return Line::from(vec![Span::raw(typed), Span::styled(what, FAINT)]);
    }
    let text = match view.detail {
        Some(_) => "Esc back   / filter   q quit",
        None => {
            "g w c d n sort   / filter   Tab other list   Up Down select   Enter details   q quit"
        }
    };
    Line::styled(text, FAINT)
}
