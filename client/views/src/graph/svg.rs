//! Renders the lock graph (which task waits for which) as SVG, without graphviz.

use std::collections::{BTreeMap, BTreeSet};

use layout::adt::dag::NodeHandle;
use layout::core::base::Orientation;
use layout::core::color::Color;
use layout::core::geometry::Point;
use layout::core::style::{LineStyleKind, StyleAttr};
use layout::std_shapes::shapes::{Arrow, Element, LineEndKind, ShapeKind};
use layout::topo::layout::VisualGraph;

use super::{GraphSnapshot, Task};
use crate::plural;

mod canvas;

use canvas::Canvas;

/// The maximum number of edges drawn, cycles first. A larger picture is unreadable and too slow to lay out.
pub const EDGES_MAX: usize = 60;

const TOP_DOWN: Orientation = Orientation::TopToBottom;

/// Colours, as `0xRRGGBBAA`.
const RED: u32 = 0xb0_1c_1c_ff;
const GREY: u32 = 0x55_55_55_ff;
const PALE_RED: u32 = 0xfd_ee_ee_ff;
const PALE: u32 = 0xf4_f4_f4_ff;
const TRANSPARENT: u32 = 0xff_ff_ff_00;

/// Renders an SVG document. Tasks are boxes, a line runs from each waiter through the resource to the task that blocks
/// it, and cycles are red.
#[must_use]
pub fn render(snapshot: &GraphSnapshot) -> String {
    let in_cycle: BTreeSet<usize> = snapshot.cycles.iter().flatten().copied().collect();
    let others = (0..snapshot.edges.len()).filter(|edge| !in_cycle.contains(edge));
    let mut drawn: Vec<usize> = in_cycle.iter().copied().chain(others).collect();
    let left_out = drawn.len().saturating_sub(EDGES_MAX);
    drawn.truncate(EDGES_MAX);

    let mut canvas = Canvas::new(caption(snapshot, left_out));
    if !drawn.is_empty() {
        let mut picture = Picture::new(snapshot, &in_cycle);
        for edge in drawn {
            picture.edge(edge);
        }
        picture.graph.do_it(false, false, false, &mut canvas);
    }
    canvas.finish()
}

fn caption(snapshot: &GraphSnapshot, left_out: usize) -> String {
    let suspected = snapshot.suspected().count();
    let counted = |count: usize, kind| match count {
        0 => format!("no {kind}"),
        _ => plural::counted(count as u64, kind),
    };
    let mut caption = match (snapshot.cycles.len() - suspected, suspected) {
        (certain, 0) => counted(certain, "deadlock"),
        (0, _) => counted(suspected, "suspected deadlock"),
        (certain, _) => format!(
            "{}, and {suspected} suspected",
            counted(certain, "deadlock")
        ),
    };
    if snapshot.edges.is_empty() {
        caption.push_str(", nobody waits");
    }
    if left_out > 0 {
        caption.push_str(&format!("; {left_out} waits are not drawn"));
    }
    caption
}

/// A picture under construction.
struct Picture<'a> {
    snapshot: &'a GraphSnapshot,
    in_cycle: &'a BTreeSet<usize>,
    red_tasks: BTreeSet<&'a Task>,
    tasks: BTreeMap<&'a Task, NodeHandle>,
    graph: VisualGraph,
}

impl<'a> Picture<'a> {
    fn new(snapshot: &'a GraphSnapshot, in_cycle: &'a BTreeSet<usize>) -> Self {
        let waiter = |&edge: &usize| &snapshot.edges[edge].waiter;
        Self {
            snapshot,
            in_cycle,
            red_tasks: in_cycle.iter().map(waiter).collect(),
            tasks: BTreeMap::new(),
            graph: VisualGraph::new(TOP_DOWN),
        }
    }

    fn task(&mut self, task: &'a Task) -> NodeHandle {
        if let Some(&there) = self.tasks.get(task) {
            return there;
        }
        let appearance = if self.red_tasks.contains(task) {
            style_of(RED, PALE_RED, 2)
        } else {
            style_of(GREY, PALE, 1)
        };
        let node = self.graph.add_node(boxed(&task.to_string(), appearance));
        self.tasks.insert(task, node);
        node
    }

    /// Adds a wait as a borderless box between the two tasks. This makes the layout reserve room for its label, and
    /// keeps two waits between the same tasks apart.
    fn edge(&mut self, index: usize) {
        let edge = &self.snapshot.edges[index];
        let red = self.in_cycle.contains(&index);
        let (color, width) = if red { (RED, 2) } else { (GREY, 1) };
        let waiter = self.task(&edge.waiter);
        let label = boxed(&edge.label(), style_of(color, TRANSPARENT, 0));
        let label = self.graph.add_node(label);
        let holder = self.task(&edge.holder);
        let line = |end| {
            let appearance = style_of(color, TRANSPARENT, width);
            let style = LineStyleKind::Normal;
            Arrow::new(LineEndKind::None, end, style, "", &appearance, &None, &None)
        };
        self.graph.add_edge(line(LineEndKind::None), waiter, label);
        self.graph.add_edge(line(LineEndKind::Arrow), label, holder);
    }
}

fn style_of(color: u32, fill: u32, line_width: usize) -> StyleAttr {
    let fill = Some(Color::new(fill));
    StyleAttr::new(Color::new(color), line_width, fill, 6, canvas::FONT_SIZE)
}

fn boxed(text: &str, appearance: StyleAttr) -> Element {
    let columns = text.lines().map(|line| line.chars().count()).max();
    let size = Point::new(
        columns.unwrap_or(0) as f64 * canvas::COLUMN_WIDTH + 16.,
        text.lines().count() as f64 * canvas::LINE_HEIGHT + 12.,
    );
    Element::create(ShapeKind::new_box(text), appearance, TOP_DOWN, size)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::graph::examples;

    /// Counts arrowheads at both ends, because the layout reverses some lines.
    fn arrows(svg: &str) -> usize {
        svg.matches("marker-end").count() + svg.matches("marker-start").count()
    }

    #[test]
    fn tasks_are_boxes_and_cycles_are_red() {
        let svg = render(&examples::cross());
        assert!(svg.starts_with("<svg ") && svg.ends_with("</svg>\n"));
        for text in [
            "node1/dio 3",
            "volume inode 0x102ab",
            "held in EX, pin of 3 pages",
            "1 deadlock",
        ] {
            assert!(svg.contains(text), "{text}: {svg}");
        }
        assert_eq!(
            svg.matches("stroke=\"#b01c1c\"").count(),
            2 + 2 * 2,
            "boxes and lines"
        );
        assert_eq!(svg.matches("stroke=\"#555555\"").count(), 1 + 2);
        assert_eq!(arrows(&svg), 3, "one for each wait");
    }

    #[test]
    fn the_same_graph_is_the_same_picture() {
        assert_eq!(render(&examples::cross()), render(&examples::cross()));
    }

    #[test]
    fn an_empty_graph_is_rendered() {
        assert!(render(&GraphSnapshot::default()).contains("no deadlock, nobody waits"));
    }

    #[test]
    fn names_cannot_break_out_of_the_document() {
        let mut snapshot = examples::cross();
        snapshot.edges[0].waiter.name = "<script>&\"".into();
        let svg = render(&snapshot);
        assert!(!svg.contains("<script>") && svg.contains("&lt;script&gt;&amp;\""));
    }

    /// The layout library has many assertions, and no graph may trigger one.
    #[test]
    fn any_graph_can_be_drawn() {
        let mut state = 1_u64;
        let mut random = |below: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) % below
        };
        for round in 0..200 {
            let tasks = 1 + random(8);
            let edges = (0..random(24)).map(|_| {
                let task = |number| examples::task(number % 3, number);
                let (waiter, holder) = (task(random(tasks)), task(random(tasks)));
                examples::edge(waiter, holder, random(3))
            });
            let snapshot = GraphSnapshot {
                edges: edges.collect(),
                ..GraphSnapshot::default()
            };
            let svg = render(&snapshot);
            assert_eq!(arrows(&svg), snapshot.edges.len(), "round {round}");
        }
    }

    #[test]
    fn a_large_graph_says_what_it_leaves_out() {
        let mut snapshot = examples::cross();
        for number in 0..EDGES_MAX as u64 {
            let edge = examples::edge(examples::task(7, number), examples::task(8, 1), 9);
            snapshot.edges.push(edge);
        }
        let svg = render(&snapshot);
        assert!(svg.contains("1 deadlock; 3 waits are not drawn"));
        assert!(svg.contains("node1/dio 3"), "the cycle is drawn");
    }
}
