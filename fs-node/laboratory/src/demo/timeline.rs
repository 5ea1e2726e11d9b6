//! Draws the demo's trace of one direct I/O as SVG. The picture has a column for each node, a row for each step, and a
//! bar while an I/O holds a glock. The rows are evenly spaced, because some steps take a thousand times as long as
//! others.

use svg::node::element::{Group, Rectangle, Text};
use svg::{Document, Node};

use super::story::{NODES, Step, Story, told};

const TOP: usize = 110;
const ROW: usize = 26;
const LEFT: usize = 110;
const COLUMN: usize = 490;
/// The width reserved for one glock's bars.
const LANE: usize = 52;
/// One colour for each file. Colour-blind readers can also tell them apart.
const COLOURS: [&str; 2] = ["#0072b2", "#b35900"];

pub(super) fn render(story: &Story) -> String {
    let sides = [&story.other_steps, &story.steps];
    let of_node = |node: usize| told(sides[node]).map(move |(step, words)| (node, step, words));
    let mut rows = Vec::from_iter((0..NODES.len()).flat_map(of_node));
    rows.sort_by_key(|(_, step, _)| step.time_us);
    let (width, height) = (LEFT + NODES.len() * COLUMN, TOP + (rows.len() + 1) * ROW);
    let title = text(16, 28, story.title()).set("font-size", 16);
    let legend = "A bar shows that the write holds the glock of that inode.";
    let mut svg = Document::new()
        .set("viewBox", (0, 0, width, height))
        .set("width", width)
        .set("font-family", "sans-serif")
        .set("font-size", 13)
        .add(rectangle([0, 0, width, height], "white"))
        .add(title.set("font-weight", "bold"))
        .add(text(16, height - 12, legend).set("fill", "#555"));
    for (row, (node, step, words)) in rows.iter().enumerate() {
        let y = TOP + row * ROW;
        if row % 2 == 0 {
            svg.append(rectangle([0, y - 18, width, ROW], "#f3f3f3"));
        }
        let time = text(LEFT - 20, y, format!("{:.2} ms", story.ms(step)));
        svg.append(time.set("text-anchor", "end").set("fill", "#555"));
        let mut words = text(LEFT + node * COLUMN + 2 * LANE + 8, y, words);
        if step.step == "refused" {
            words = words.set("fill", "#b00020").set("font-weight", "bold");
        }
        svg.append(words);
    }
    let y_of =
        |step: &Step| TOP + ROW * rows.partition_point(|(_, it, _)| it.time_us < step.time_us);
    for (node, steps) in sides.into_iter().enumerate() {
        svg.append(bars(node, steps, story.inodes, y_of));
    }
    format!("{svg}\n")
}

/// Draws a node's heading, and the glocks that its write holds.
fn bars(node: usize, steps: &[Step], inodes: [u64; 2], y_of: impl Fn(&Step) -> usize) -> Group {
    let heading = text(LEFT + node * COLUMN, TOP - 48, NODES[node]);
    let mut group = Group::new().add(heading.set("font-weight", "bold"));
    for (lane, (inode, colour)) in inodes.into_iter().zip(COLOURS).enumerate() {
        let x = LEFT + node * COLUMN + lane * LANE;
        let number = text(x, TOP - 28, format!("{inode:#x}"));
        group.append(number.set("font-size", 12).set("fill", colour));
        let is_edge = |it: &&Step| matches!(&*it.step, "took" | "released" | "dropped for a cycle");
        let edges = Vec::from_iter(steps.iter().filter(|it| it.inode == inode).filter(is_edge));
        for hold in edges.chunks_exact(2) {
            let top = y_of(hold[0]) - 14;
            let length = y_of(hold[1]).saturating_sub(y_of(hold[0])) + 10;
            group.append(rectangle([x + 6, top, 32, length], colour).set("rx", 4));
            let state = text(x + 22, top + 15, &hold[0].state);
            group.append(state.set("text-anchor", "middle").set("fill", "white"));
        }
    }
    group
}

fn text(x: usize, y: usize, words: impl Into<String>) -> Text {
    Text::new(words).set("x", x).set("y", y)
}

fn rectangle([x, y, width, height]: [usize; 4], fill: &str) -> Rectangle {
    let placed = Rectangle::new().set("x", x).set("y", y).set("fill", fill);
    placed.set("width", width).set("height", height)
}
