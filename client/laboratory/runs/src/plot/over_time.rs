//! Plots a workload run's operations per second over time: a row for each node or locking policy under one time axis.
//! The labels of events, such as injected faults, are in a strip above the rows (the *lane*).

use std::ops::Range;

use plotters::coord::types::RangedCoordf64;
use plotters::prelude::*;

use super::lane::{self, Label};
use super::page::{
    self, AXIS_HEIGHT, AXIS_WIDTH, Drawn, MARGIN, NAME_CHARACTERS_MAX, Page, SMALL, TEXT,
    TITLE_HEIGHT, WIDTH, bold, font, mesh, text, width,
};
use super::style::{FAULT, INK, LineStyle, NO_DATA, PALE_INK, of_event};
use crate::event::Event;
use crate::humanize::{at, clipped, counted, short};
use crate::node::NodeRun;
use crate::run::Run;
use crate::trouble::{Member, Trouble};

/// The height of a line of labels.
const LINE: i32 = 15;
/// The gap above each row.
const GAP: i32 = 16;
/// Intervals are averaged into at most this many steps, so that each step is about two pixels wide.
const STEPS_MAX: usize = 380;

/// A period in seconds, and its operations per second or `None` if nothing was running.
type Step = (Range<f64>, Option<f64>);

struct Row<'r> {
    name: String,
    /// The text below the name.
    caption: String,
    color: RGBColor,
    steps: Vec<Step>,
    /// The faults injected into this row's node.
    troubles: Vec<&'r Trouble>,
    /// The events whose lines go through this row.
    events: Vec<&'r Event>,
    /// The label for periods in which the node or run was not running.
    gap_label: String,
}

/// Draws a row for each node of a run.
pub(super) fn of_nodes(run: &Run, subtitle: &str) -> String {
    let (troubles, events) = (run.troubles(), Vec::from_iter(&run.events));
    // A lost node may be declared dead only after the other nodes have finished.
    let end_us = run
        .elapsed_us
        .max(events.last().map_or(0, |event| event.at_us));
    let rows = run.nodes.iter().enumerate().map(|(index, node)| {
        let own = Member::Node(node.name.clone());
        Row {
            name: clipped(&node.name, NAME_CHARACTERS_MAX),
            caption: format!("{} ops", short(node.summary.ops)),
            color: LineStyle::of(index).color,
            steps: steps(std::slice::from_ref(node), run.interval_us, end_us),
            troubles: troubles.iter().filter(|one| one.member == own).collect(),
            events: events.clone(),
            gap_label: "not running".into(),
        }
    });
    let titles = ("Operations per second on each node", subtitle);
    draw(titles, &Vec::from_iter(rows), &events, end_us)
}

/// Draws a row for each run, summed over its nodes. Labels only the actions, because observations differ between runs.
pub(super) fn of_runs(runs: &[&Run], subtitle: &str) -> String {
    let end_us = runs.iter().map(|run| run.elapsed_us).max().unwrap_or(0);
    let rows = Vec::from_iter(runs.iter().map(|run| {
        Row {
            name: clipped(&run.policy_name(), NAME_CHARACTERS_MAX),
            caption: format!("{} ops", short(run.total.ops)),
            color: LineStyle::of_policy(run.config.policy).color,
            steps: steps(&run.nodes, run.interval_us, end_us),
            troubles: Vec::new(),
            events: run
                .events
                .iter()
                .filter(|event| event.kind.is_done())
                .collect(),
            gap_label: match &run.deadlock {
                Some(found) => format!("ended by a deadlock at {}", at(found.at_us)),
                None => "not running".into(),
            },
        }
    }));
    let events = rows
        .iter()
        .map(|row| &row.events[..])
        .max_by_key(|events| events.len());
    let titles = ("Operations per second of all nodes, by policy", subtitle);
    draw(titles, &rows, events.unwrap_or_default(), end_us)
}

fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

/// Sums the nodes' operations, and averages them into steps from the start to `end_us`.
fn steps(nodes: &[NodeRun], interval_us: u64, end_us: u64) -> Vec<Step> {
    let intervals = end_us.div_ceil(interval_us).max(1) as usize;
    let each = intervals.div_ceil(STEPS_MAX);
    let sum = |interval: usize| {
        let ops = nodes
            .iter()
            .filter_map(|node| *node.ops_per_interval.get(interval)?);
        ops.map(f64::from).reduce(|sum, ops| sum + ops)
    };
    let length = seconds(interval_us);
    let step = |first: usize| {
        let ran = Vec::from_iter((first..first + each).filter_map(sum));
        let rate = (!ran.is_empty()).then(|| ran.iter().sum::<f64>() / (ran.len() as f64 * length));
        (first as f64 * length..(first + each) as f64 * length, rate)
    };
    (0..intervals).step_by(each).map(step).collect()
}

fn draw(titles: (&str, &str), rows: &[Row<'_>], events: &[&Event], end_us: u64) -> String {
    let time = 0.0..seconds(end_us).max(0.1);
    let rates = rows
        .iter()
        .flat_map(|row| &row.steps)
        .filter_map(|step| step.1);
    let rates = 0.0..rates.fold(1., f64::max) * 1.05;
    let widths = rows
        .iter()
        .map(|row| width(&row.name, TEXT).max(width(&row.caption, SMALL)));
    let left = MARGIN + widths.max().unwrap_or(0);
    let sides = (left + AXIS_WIDTH, WIDTH - MARGIN - 1);
    let x_of = |us: u64| RangedCoordf64::from(time.clone()).map(&seconds(us), sides);
    let lane = lane::lines(events, x_of, sides.1);
    let left_out = events.len() - lane.iter().flatten().count();
    let top = TITLE_HEIGHT + (lane.len() as i32 + i32::from(left_out > 0)) * LINE;
    let row_height = GAP + (420 / rows.len().max(1) as i32).clamp(44, 130);
    let height = top + rows.len() as i32 * row_height + AXIS_HEIGHT + MARGIN;
    page::svg(titles, height, |page| {
        for (index, row) in rows.iter().enumerate() {
            let upper = top + index as i32 * row_height;
            let middle = upper + (GAP + row_height) / 2;
            text(page, (MARGIN, middle - 8), &row.name, &bold(TEXT, INK))?;
            text(
                page,
                (MARGIN, middle + 8),
                &row.caption,
                &font(SMALL, PALE_INK),
            )?;
            let axis_height = if index + 1 == rows.len() {
                AXIS_HEIGHT
            } else {
                0
            };
            let area = page.margin(
                upper + GAP,
                height - upper - row_height - axis_height,
                left,
                MARGIN,
            );
            let mut chart = ChartBuilder::on(&area)
                .x_label_area_size(axis_height)
                .y_label_area_size(AXIS_WIDTH)
                .build_cartesian_2d(time.clone(), rates.clone())?;
            mesh(&mut chart)
                .disable_x_mesh()
                .x_labels(13)
                .y_labels(3)
                .x_desc("seconds from the start")
                .draw()?;
            draw_row(page, chart.plotting_area(), row)?;
            for event in &row.events {
                draw_event_line(page, event, x_of(event.at_us), upper..upper + row_height)?;
            }
        }
        draw_lane(page, &lane, x_of, top)?;
        if left_out > 0 {
            let note = format!("and {} without a label", counted(left_out as u64, "event"));
            draw_label(page, (sides.0, top - LINE), &note, PALE_INK)?;
        }
        Ok(())
    })
}

type Plot<'s> = DrawingArea<SVGBackend<'s>, Cartesian2d<RangedCoordf64, RangedCoordf64>>;

/// Draws a row's rate, the periods in which it has none, and the periods of its faults.
fn draw_row(page: &Page<'_>, plot: &Plot<'_>, row: &Row<'_>) -> Drawn {
    let (end, most) = (plot.get_x_range().end, plot.get_y_range().end);
    let band = |from: f64, to: f64, color: RGBAColor| {
        plot.draw(&Rectangle::new([(from, most), (to, 0.)], color.filled()))
    };
    for period in row
        .steps
        .chunk_by(|one, next| one.1.is_some() == next.1.is_some())
    {
        let (from, to) = (period[0].0.start, period[period.len() - 1].0.end.min(end));
        if period[0].1.is_none() {
            band(from, to, NO_DATA.into())?;
            let [(left, y), (right, _)] =
                [from, to].map(|time| plot.map_coordinate(&(time, most / 2.)));
            let spare = right - left - width(&row.gap_label, SMALL);
            if spare > 0 {
                text(
                    page,
                    (left + spare / 2, y),
                    &row.gap_label,
                    &font(SMALL, PALE_INK),
                )?;
            }
            continue;
        }
        let corners =
            |(time, rate): &Step| [time.start, time.end].map(|time| (time, rate.unwrap_or(0.)));
        let area = AreaSeries::new(period.iter().flat_map(corners), 0., row.color.mix(0.22));
        area.border_style(row.color)
            .try_for_each(|part| plot.draw(&part))?;
    }
    for trouble in &row.troubles {
        band(
            seconds(trouble.from_us),
            trouble.to_us.map_or(end, seconds),
            FAULT.mix(0.13),
        )?;
    }
    Ok(())
}

fn draw_event_line(page: &Page<'_>, event: &Event, x: i32, y: Range<i32>) -> Drawn {
    let color = of_event(event.kind).mix(0.6);
    page.draw(&PathElement::new([(x, y.start), (x, y.end)], color))
}

/// Draws each label, and its event's line down to `bottom`. The lines pass behind the lower labels.
fn draw_lane(
    page: &Page<'_>,
    lane: &[Vec<Label<'_>>],
    x_of: impl Fn(u64) -> i32,
    bottom: i32,
) -> Drawn {
    for (index, line) in (0..).zip(lane) {
        let y = TITLE_HEIGHT + index * LINE;
        for Label { event, text, span } in line {
            draw_label(page, (span.start, y), text, of_event(event.kind))?;
            draw_event_line(page, event, x_of(event.at_us), y + 2..bottom)?;
        }
    }
    Ok(())
}

fn draw_label(page: &Page<'_>, (x, y): (i32, i32), label: &str, color: RGBColor) -> Drawn {
    let corners = [
        (x + 2, y + 1),
        (x + lane::GAP + width(label, SMALL), y + LINE - 1),
    ];
    page.draw(&Rectangle::new(corners, WHITE.filled()))?;
    text(
        page,
        (x + lane::GAP, y + LINE / 2),
        label,
        &font(SMALL, color),
    )
}
