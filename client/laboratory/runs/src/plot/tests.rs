//! Checks that the plots of workload runs are valid XML with the expected elements. To inspect them by eye, set
//! `GLOCKWORK_PICTURES` to an output directory.

use dlm_admin::nodes::Policy;
use roxmltree::Document;

use super::*;
use crate::event::{Event, EventKind};
use crate::observations::Observations;
use crate::sample::{self, SECOND};

/// Returns the contents of an SVG's text elements.
fn texts(svg: &str) -> Vec<String> {
    let document = Document::parse(svg).unwrap_or_else(|error| panic!("{error}\n{svg}"));
    let texts = document
        .descendants()
        .filter(|node| node.has_tag_name("text"));
    let texts = texts.filter_map(|node| node.text());
    texts.map(|text| text.trim().to_owned()).collect()
}

fn count(svg: &str, element: &str, color: &str) -> usize {
    let document = Document::parse(svg).unwrap();
    let of_color = |node: &roxmltree::Node<'_, '_>| {
        node.attribute("stroke") == Some(color) || node.attribute("fill") == Some(color)
    };
    let found = document.descendants();
    found
        .filter(|node| node.has_tag_name(element) && of_color(node))
        .count()
}

#[track_caller]
fn assert_has_texts(svg: &str, wanted: &[&str]) {
    let texts = texts(svg);
    for wanted in wanted {
        assert!(
            texts.iter().any(|text| text == wanted),
            "{wanted} is not in {texts:?}"
        );
    }
}

#[test]
fn operations_over_time_have_rows_gaps_and_events() {
    let pictures = run(&sample::cut());
    save_pictures("cut", &pictures);
    let [(_, ops), ..] = pictures;
    assert_has_texts(
        &ops,
        &[
            "node1",
            "node2",
            "node3",
            "cut node2",
            "heal node2",
            "node2 lost its session",
            "seconds from the start",
            "30",
        ],
    );
    assert_eq!(
        count(&ops, "polyline", "#D55E00"),
        4,
        "the fault's line: at its label, and in each row"
    );
    assert_eq!(
        count(&ops, "rect", "#D55E00"),
        1,
        "the period in which node2 was cut off"
    );
    assert_eq!(
        count(&ops, "polyline", "#008764"),
        10,
        "the lines of two events that end the fault, and two pieces of node2's line"
    );
    assert!(
        count(&ops, "rect", "#EEEEEE") >= 1,
        "node2 did not run for a while"
    );
}

#[test]
fn the_latency_plot_has_a_curve_for_each_node_and_one_for_all_nodes() {
    let [_, (_, latency), _] = run(&sample::cut());
    assert_has_texts(
        &latency,
        &[
            "node1",
            "node2",
            "all nodes",
            "50 %",
            "99.9 %",
            "1ms",
            "100ms",
        ],
    );
    assert_eq!(
        count(&latency, "polyline", "#0072B2"),
        2,
        "node1's curve and its sample in the legend"
    );
}

#[test]
fn a_comparison_has_a_row_for_each_policy() {
    let pictures = comparison(&sample::policies());
    save_pictures("policies", &pictures);
    for (_, svg) in &pictures {
        assert_has_texts(svg, &Policy::ALL.map(|policy| policy.name()));
    }
    assert_has_texts(
        &pictures[0].1,
        &["kill server 1", "ended by a deadlock at 1.3 s"],
    );
}

/// Elections crowd the lane before the fault, and all steps of the recovery happen within moments of each other.
#[test]
fn faults_and_the_steps_of_recoveries_are_labelled_among_crowded_events() {
    for first_us in [0, 7 * SECOND, 15 * SECOND] {
        let mut seen = sample::seen(Policy::Ordered, 4, 16);
        let election = |term| {
            let text = format!("it has won the election of term {term}");
            Event::of_server(first_us + term, EventKind::Note, 1, text)
        };
        seen.events = (0..40).map(election).collect();
        let mut wanted = Vec::new();
        for node in &seen.config.nodes {
            let of = |kind, text: &str| Event::of_node(first_us + 100, kind, node, text);
            seen.events
                .extend([EventKind::Cut, EventKind::LostSession].map(|kind| of(kind, "")));
            seen.events
                .extend(Event::STEPS.map(|step| of(EventKind::Note, &format!("{step}: done"))));
            wanted.extend([
                format!("cut {node}"),
                format!("{node} lost its session"),
                format!("{node} is fenced"),
                format!("replay of {node}'s journal"),
                format!("{node}'s locks are released"),
                format!("{node} rejoins"),
            ]);
        }
        let pictures = run(&Run::of(seen));
        save_pictures("crowded", &pictures);
        assert_has_texts(
            &pictures[0].1,
            &Vec::from_iter(wanted.iter().map(String::as_str)),
        );
        assert_has_texts(&pictures[0].1, &["and 40 events without a label"]);
    }
}

#[test]
fn the_largest_and_the_emptiest_run_are_drawn() {
    let mut large = sample::seen(Policy::TryCycle, 16, 60);
    large.events = (0..60)
        .map(|at| Event::of_server(at * SECOND, EventKind::Restart, at % 3 + 1, "a <b> & c"))
        .collect();
    let large = Run::of(large);
    let [(_, ops), ..] = run(&large);
    let labels = texts(&ops)
        .into_iter()
        .filter(|text| text.starts_with("restart"));
    assert_eq!(labels.count(), 60);
    assert!(ops.len() < 1 << 20, "{} bytes", ops.len());
    let empty = Run::of(Observations {
        nodes: Vec::new(),
        elapsed_us: 0,
        ..sample::seen(Policy::Ordered, 1, 1)
    });
    for picture in run(&empty)
        .iter()
        .chain(&comparison(&[empty]))
        .chain(&comparison(&[]))
    {
        texts(&picture.1);
    }
    save_pictures("large", &run(&large));
}

/// Saves the pictures if `GLOCKWORK_PICTURES` is set.
fn save_pictures(name: &str, pictures: &[Picture]) {
    if let Ok(dir) = std::env::var("GLOCKWORK_PICTURES") {
        for (file, svg) in pictures {
            std::fs::write(format!("{dir}/{name}-{file}"), svg).unwrap();
        }
    }
}

#[test]
fn a_line_chart_has_a_legend_and_round_tick_labels() {
    let mut curves = Curves {
        title: "Locks a second",
        below: "by the number of servers",
        along: "nodes",
        lines: vec![
            ("3 servers".into(), vec![(3., 3e3), (30., 3e4), (300., 9e4)]),
            ("64 servers".into(), vec![(3., 3e3), (1000., 1e6)]),
        ],
    };
    save_pictures("size", &[("curves.svg", curves.svg())]);
    let wanted = [
        "3 servers",
        "64 servers",
        "nodes",
        "1",
        "10",
        "1000",
        "200k",
        "1M",
    ];
    assert_has_texts(&curves.svg(), &wanted);
    curves.lines.clear();
    assert_has_texts(&curves.svg(), &["nodes"]);
}
