//! Draws the demo's trace of one direct I/O as SVG. The picture has a column for each node, a row for each step, and a
//! bar while an I/O holds a glock. The rows are evenly spaced, because some steps take a thousand times as long as
//! others.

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
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' width='{width}' \
         font-family='sans-serif' font-size='13'>\n<rect width='{width}' height='{height}' fill='white'/>\n"
    );
    svg += &text(16, 28, "font-size='16' font-weight='bold'", &story.title());
    svg += &text(
        16,
        height - 12,
        "fill='#555'",
        "A bar shows that the write holds the glock of that inode.",
    );
    for (row, (node, step, words)) in rows.iter().enumerate() {
        let y = TOP + row * ROW;
        if row % 2 == 0 {
            svg += &format!(
                "<rect y='{}' width='{width}' height='{ROW}' fill='#f3f3f3'/>\n",
                y - 18
            );
        }
        let style = if step.step == "refused" {
            "fill='#b00020' font-weight='bold'"
        } else {
            ""
        };
        svg += &text(
            LEFT - 20,
            y,
            "text-anchor='end' fill='#555'",
            &format!("{:.2} ms", story.ms(step)),
        );
        svg += &text(LEFT + node * COLUMN + 2 * LANE + 8, y, style, words);
    }
    let y_of =
        |step: &Step| TOP + ROW * rows.partition_point(|(_, it, _)| it.time_us < step.time_us);
    for (node, steps) in sides.into_iter().enumerate() {
        svg += &bars(node, steps, story.inodes, y_of);
    }
    svg + "</svg>\n"
}

/// Draws a node's heading, and the glocks that its write holds.
fn bars(node: usize, steps: &[Step], inodes: [u64; 2], y_of: impl Fn(&Step) -> usize) -> String {
    let mut svg = text(
        LEFT + node * COLUMN,
        TOP - 48,
        "font-weight='bold'",
        NODES[node],
    );
    for (lane, (inode, colour)) in inodes.into_iter().zip(COLOURS).enumerate() {
        let x = LEFT + node * COLUMN + lane * LANE;
        svg += &text(
            x,
            TOP - 28,
            &format!("font-size='12' fill='{colour}'"),
            &format!("{inode:#x}"),
        );
        let is_edge = |it: &&Step| matches!(&*it.step, "took" | "released" | "dropped for a cycle");
        let edges = Vec::from_iter(steps.iter().filter(|it| it.inode == inode).filter(is_edge));
        for hold in edges.chunks_exact(2) {
            let (top, length) = (
                y_of(hold[0]) - 14,
                y_of(hold[1]).saturating_sub(y_of(hold[0])) + 10,
            );
            svg += &format!(
                "<rect x='{}' y='{top}' width='32' height='{length}' rx='4' fill='{colour}'/>\n",
                x + 6
            );
            svg += &text(
                x + 22,
                top + 15,
                "text-anchor='middle' fill='white'",
                &hold[0].state,
            );
        }
    }
    svg
}

/// Formats a label. The text never comes from a user, so it needs no escaping.
fn text(x: usize, y: usize, style: &str, words: &str) -> String {
    format!("<text x='{x}' y='{y}' {style}>{words}</text>\n")
}
