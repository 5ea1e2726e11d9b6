//! Bar charts of workload runs: a row for each node or locking policy, and a column with its own scale for each metric.
//! In a *lock cycle* a task retakes its locks in order; a *fallback* is an operation that hit a limit of its policy.

use plotters::prelude::*;

use super::page::{
    self, Drawn, MARGIN, NAME_CHARACTERS_MAX, Page, SMALL, TEXT, TITLE_HEIGHT, bold, font, text,
    width,
};
use super::style::{AXIS, FAULT, INK, LineStyle, PALE_INK};
use crate::humanize::{clipped, short};
use crate::run::Run;
use crate::summary::Summary;

// Sizes in pixels.
const ROW: i32 = 30;
const HEADING_HEIGHT: i32 = 40;
/// The room for the label after a column's longest bar, and for the gap to the next column.
const LABEL_WIDTH: i32 = 70;

/// A column's title, its unit, and one cell for each row.
type Column = (&'static str, &'static str, Vec<Cell>);

enum Cell {
    /// A value and its label.
    Bar(f64, String),
    /// Several values, each drawn as a dot, and their label.
    Dots(Vec<f64>, String),
    /// A warning in place of a value that would mislead.
    Warning(&'static str),
}

impl Cell {
    fn most(&self) -> f64 {
        match self {
            Self::Bar(value, _) => *value,
            Self::Dots(values, _) => values.iter().copied().fold(0., f64::max),
            Self::Warning(_) => 0.,
        }
    }
}

/// Draws a row for each node of a run.
pub(super) fn of_nodes(run: &Run, subtitle: &str) -> String {
    let nodes = run.nodes.iter().enumerate();
    let rows =
        Vec::from_iter(nodes.map(|(index, node)| (node.name.clone(), LineStyle::of(index).color)));
    let shares = percents(run).map(|share| Cell::Bar(share, format!("{share:.1}")));
    let mut columns = vec![("share", "% of all operations", shares.collect())];
    columns.extend(costs(&Vec::from_iter(
        run.nodes.iter().map(|node| &node.summary),
    )));
    let deadlock = run.deadlock.as_ref().map_or("", |_| "; deadlocked");
    let subtitle = format!("{subtitle}{deadlock}");
    draw(
        ("Share and locking costs of each node", &subtitle),
        &rows,
        &columns,
    )
}

/// Draws a row for each run.
pub(super) fn of_runs(runs: &[&Run], subtitle: &str) -> String {
    let row = |run: &&Run| {
        (
            run.policy_name(),
            LineStyle::of_policy(run.config.policy).color,
        )
    };
    let rate = |run: &&Run| match run.deadlock {
        Some(_) => Cell::Warning("deadlocked"),
        None => Cell::Bar(run.total.ops_per_s, format!("{:.0}", run.total.ops_per_s)),
    };
    let shares = |run: &&Run| {
        let least = percents(run).reduce(f64::min).unwrap_or(0.);
        let most = percents(run).fold(0., f64::max);
        Cell::Dots(percents(run).collect(), format!("{least:.0}–{most:.0}"))
    };
    let mut columns = vec![("operations", "per second", runs.iter().map(rate).collect())];
    columns.extend(costs(&Vec::from_iter(runs.iter().map(|run| &run.total))));
    columns.push((
        "share",
        "%, one dot per node",
        runs.iter().map(shares).collect(),
    ));
    let title = "Throughput and locking costs of each policy";
    draw(
        (title, subtitle),
        &Vec::from_iter(runs.iter().map(row)),
        &columns,
    )
}

fn percents(run: &Run) -> impl Iterator<Item = f64> {
    run.nodes.iter().map(|node| node.share * 100.)
}

fn costs(rows: &[&Summary]) -> [Column; 3] {
    let cells = |count: fn(&Summary) -> u64| {
        Vec::from_iter(
            rows.iter()
                .map(|row| Cell::Bar(count(row) as f64, short(count(row)))),
        )
    };
    [
        ("retries", "operations restarted", cells(|row| row.retries)),
        (
            "lock cycles",
            "locks retaken in order",
            cells(|row| row.lock_cycles),
        ),
        (
            "fallbacks",
            "retry limit reached",
            cells(|row| row.fallbacks),
        ),
    ]
}

fn draw(titles: (&str, &str), rows: &[(String, RGBColor)], columns: &[Column]) -> String {
    let names = Vec::from_iter(rows.iter().map(|row| clipped(&row.0, NAME_CHARACTERS_MAX)));
    let widest = names
        .iter()
        .map(|name| width(name, TEXT))
        .max()
        .unwrap_or(0);
    let top = TITLE_HEIGHT + HEADING_HEIGHT;
    page::svg(
        titles,
        top + rows.len().max(1) as i32 * ROW + MARGIN,
        |page| {
            for (index, name) in (0..).zip(&names) {
                text(
                    page,
                    (MARGIN, top + index * ROW + ROW / 2),
                    name,
                    &bold(TEXT, INK),
                )?;
            }
            let body = page.margin(TITLE_HEIGHT, MARGIN, 2 * MARGIN + widest, 0);
            for (area, (title, unit, cells)) in
                body.split_evenly((1, columns.len())).iter().zip(columns)
            {
                text(area, (0, 10), title, &font(TEXT, INK))?;
                text(area, (0, 26), unit, &font(SMALL, PALE_INK))?;
                draw_column(page, area, cells, rows)?;
            }
            Ok(())
        },
    )
}

fn draw_column(
    page: &Page<'_>,
    area: &Page<'_>,
    cells: &[Cell],
    rows: &[(String, RGBColor)],
) -> Drawn {
    let most = cells.iter().map(Cell::most).fold(1., f64::max);
    let bottom = -(cells.len().max(1) as f64);
    let mut chart = ChartBuilder::on(area)
        .margin_top(HEADING_HEIGHT)
        .margin_right(LABEL_WIDTH)
        .build_cartesian_2d(0.0..most, bottom..0.)?;
    chart.draw_series([PathElement::new([(0., 0.), (0., bottom)], AXIS)])?;
    for (index, (cell, (_, color))) in cells.iter().zip(rows).enumerate() {
        let (middle, fill) = (-0.5 - index as f64, color.mix(0.8).filled());
        let (label, style) = match cell {
            Cell::Bar(value, label) => {
                let corners = [(0., middle + 0.27), (*value, middle - 0.27)];
                chart.draw_series([Rectangle::new(corners, fill)])?;
                (label.as_str(), font(TEXT, INK))
            }
            Cell::Dots(values, label) => {
                chart.draw_series(
                    values
                        .iter()
                        .map(|&value| Circle::new((value, middle), 4, fill)),
                )?;
                (label.as_str(), font(TEXT, INK))
            }
            Cell::Warning(label) => (*label, bold(TEXT, FAULT)),
        };
        let (x, y) = chart.backend_coord(&(cell.most(), middle));
        text(page, (x + 8, y), label, &style)?;
    }
    Ok(())
}
