//! Plots the cumulative latency distributions of workload runs. Both axes are logarithmic, so that the tail is as
//! visible as the median. As in HdrHistogram's plots, the percentile p is at the height 1 / (1 - p).

use std::time::Duration;

use plotters::prelude::*;

use super::page::{self, LEGEND_LINE, TITLE_HEIGHT, beside_legend, decades, legend, mesh};
use super::style::LineStyle;
use crate::humanize::span;
use crate::run::Run;
use crate::summary::Summary;

const HEIGHT: i32 = 500;
/// The axis ends at 99.999 %, because runs have too few operations for higher percentiles to be meaningful.
const TICKS: [f64; 7] = [1., 2., 1e1, 1e2, 1e3, 1e4, 1e5];

type Curve<'r> = (String, LineStyle, &'r Summary);

/// Draws a curve for each node of a run, and one for all.
pub(super) fn of_nodes(run: &Run, subtitle: &str) -> String {
    let nodes = run.nodes.iter().enumerate();
    let mut curves = Vec::from_iter(
        nodes.map(|(index, node)| (node.name.clone(), LineStyle::of(index), &node.summary)),
    );
    if curves.len() > 1 {
        curves.push(("all nodes".into(), LineStyle::TOTAL, &run.total));
    }
    draw(&curves, ("Latency of operations on each node", subtitle))
}

/// Draws a curve for each run.
pub(super) fn of_runs(runs: &[&Run], subtitle: &str) -> String {
    let curves = runs.iter().map(|run| {
        let style = LineStyle::of_policy(run.config.policy);
        (run.policy_name(), style, &run.total)
    });
    draw(
        &Vec::from_iter(curves),
        ("Latency of operations, by policy", subtitle),
    )
}

fn draw(curves: &[Curve<'_>], titles: (&str, &str)) -> String {
    let buckets = || curves.iter().flat_map(|curve| &curve.2.latency_us);
    let latencies = decades(buckets().map(|&(us, _)| us as f64));
    let operations = buckets()
        .map(|&(_, count)| count as f64)
        .fold(100., f64::max);
    let top = 10_f64.powf(operations.min(1e5).log10().ceil());
    let ticks = TICKS.into_iter().filter(|&tick| tick <= top);
    let percentiles = (1.0..top).log_scale().with_key_points(ticks.collect());
    let height = HEIGHT.max(TITLE_HEIGHT + (curves.len() as i32 + 1) * LEGEND_LINE);
    page::svg(titles, height, |page| {
        let mut chart = beside_legend(page).build_cartesian_2d(latencies, percentiles)?;
        mesh(&mut chart)
            .x_desc("latency (cumulative distribution); a dot marks the slowest operation")
            .x_label_formatter(&|&us| format!("{:?}", Duration::from_micros(us as u64)))
            .y_label_formatter(&|height| format!("{} %", (1e5 - 1e5 / height).round() / 1e3))
            .draw()?;
        for (index, &(ref name, style, summary)) in curves.iter().enumerate() {
            let line = staircase(summary);
            let mut remark = "no operation completed".to_owned();
            if let Some(&slowest) = line.last() {
                remark = format!("p50 {}, p99 {}", span(summary.p50_us), span(summary.p99_us));
                chart.draw_series([Circle::new(slowest, 4, style.color.filled())])?;
                chart.draw_series([style.line(line)])?;
            }
            legend(page, index, style, (name, &remark))?;
        }
        Ok(())
    })
}

/// Builds the step curve. The axis cannot show 100 %, so the curve ends at 1 - 1/n: the slowest of 1,000 operations is
/// plotted at 99.9 %.
fn staircase(summary: &Summary) -> Vec<(f64, f64)> {
    let total = summary.latency_us.last().map_or(0, |&(_, count)| count);
    let (mut line, mut height) = (Vec::new(), 1.);
    for &(us, count) in &summary.latency_us {
        let us = us.max(1) as f64;
        line.push((us, height));
        height = total.max(1) as f64 / total.saturating_sub(count).max(1) as f64;
        line.push((us, height));
    }
    line
}
