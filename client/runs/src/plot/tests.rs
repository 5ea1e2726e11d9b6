//! Checks that the plots of workload runs are valid XML with the expected elements. To inspect them by eye, set
//! `GLOCKWORK_PICTURES` to an output directory.

use glockwork_proto::node::Policy;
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
fn assert_has_texts(picture: &Picture, wanted: &[&str]) {
    let texts = texts(picture.svg());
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
    let [ops, ..] = pictures;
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
        count(ops.svg(), "polyline", "#D55E00"),
        4,
        "the fault's line: at its label, and in each row"
    );
    assert_eq!(
        count(ops.svg(), "polygon", "#D55E00"),
        1,
        "the period in which node2 was cut off"
    );
    assert_eq!(
        count(ops.svg(), "polyline", "#008764"),
        10,
        "the lines of two events that end the fault, and two pieces of node2's line"
    );
    assert!(
        count(ops.svg(), "polygon", "#EEEEEE") >= 1,
        "node2 did not run for a while"
    );
}

#[test]
fn the_latency_plot_has_a_curve_for_each_node_and_one_for_all_nodes() {
    let [_, latency, _] = run(&sample::cut());
    assert_has_texts(
        &latency,
        &[
            "node1",
            "node2",
            "all nodes",
            "50 %",
            "99.9 %",
            "1 ms",
            "100 ms",
        ],
    );
    assert_eq!(
        count(latency.svg(), "polyline", "#0072B2"),
        2,
        "node1's curve and its sample in the legend"
    );
}

#[test]
fn a_comparison_has_a_row_for_each_policy() {
    let pictures = comparison(&sample::policies());
    save_pictures("policies", &pictures);
    let names: Vec<&str> = pictures.iter().map(|picture| picture.name).collect();
    assert_eq!(names, Picture::NAMES);
    for picture in &pictures {
        assert_has_texts(picture, &Policy::ALL.map(|policy| policy.name()));
    }
    assert_has_texts(
        &pictures[0],
        &["kill server 1", "ended by a deadlock at 1.3 s"],
    );
}

#[test]
fn png_matches_the_svg() {
    let [_, latency, _] = comparison(&sample::policies());
    let pixels = tiny_skia::Pixmap::decode_png(&latency.png()).expect("a PNG");
    let document = Document::parse(latency.svg()).unwrap();
    let side = |name| {
        document
            .root_element()
            .attribute(name)
            .unwrap()
            .parse::<u32>()
    };
    assert_eq!(side("width").map(|width| 2 * width), Ok(pixels.width()));
    assert_eq!(side("height").map(|height| 2 * height), Ok(pixels.height()));
    let colors = pixels
        .pixels()
        .iter()
        .map(|pixel| (pixel.red(), pixel.green(), pixel.blue()));
    let colors: std::collections::BTreeSet<_> = colors.collect();
    for policy in Policy::ALL {
        let color = style::LineStyle::of_policy(policy).color;
        assert!(colors.contains(&(color.0, color.1, color.2)), "{policy}");
    }
}

#[test]
fn the_largest_and_the_emptiest_run_are_drawn() {
    let mut large = sample::seen(Policy::TryCycle, 16, 60);
    large.events = (0..60)
        .map(|at| Event::of_server(at * SECOND, EventKind::Restart, at % 3 + 1, "a <b> & c"))
        .collect();
    let large = Run::of(large);
    let [ops, ..] = run(&large);
    let texts = texts(ops.svg());
    assert!(
        texts.iter().any(|text| text.ends_with("without a label")),
        "{texts:?}"
    );
    assert!(ops.svg().len() < 1 << 20, "{} bytes", ops.svg().len());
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
        self::texts(picture.svg());
    }
    save_pictures("large", &run(&large));
}

/// Saves the pictures if `GLOCKWORK_PICTURES` is set.
fn save_pictures(name: &str, pictures: &[Picture]) {
    if let Ok(dir) = std::env::var("GLOCKWORK_PICTURES") {
        for picture in pictures {
            for (file, data) in picture.files() {
                std::fs::write(format!("{dir}/{name}-{file}"), data).unwrap();
            }
        }
    }
}

#[test]
fn a_line_chart_has_a_legend_and_round_tick_labels() {
    let curves = Curves {
        name: "curves",
        title: "Locks a second".into(),
        below: "by the number of servers".into(),
        along: "nodes".into(),
        logarithmic: true,
        lines: vec![
            ("3 servers".into(), vec![(3., 3e3), (30., 3e4), (300., 9e4)]),
            ("64 servers".into(), vec![(3., 3e3), (1000., 1e6)]),
        ],
    };
    let picture = curves.picture();
    save_pictures("size", std::slice::from_ref(&picture));
    assert_has_texts(
        &picture,
        &["3 servers", "64 servers", "nodes", "1", "10", "1000", "1M"],
    );
    let empty = Curves {
        lines: Vec::new(),
        ..curves
    };
    assert_has_texts(&empty.picture(), &["nothing was measured"]);
}
