//! Traces one direct I/O under the policy `ordered`, so that the demo can describe and draw it step by step. The code
//! calls this trace the *story*.
//!
//! Two nodes write crosswise. They use a separate volume, so that the tracing does not slow down a measured run. The
//! first node keeps writing the file with the lower inode number. The second node writes the other file once, and
//! therefore needs its buffer's glock out of lock order. The steps are the `tracing` events of the two writing threads.

use std::fmt::{Debug, Write};
use std::path::Path;
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use dlm_admin::events::EventDocument;
use dlm_admin::inspect;
use dlm_locks::{GlockName, Servers};
use fs_node_filesystem::{Mapping, Node, NodeConfig, Protection, Share, Task};
use serde::Serialize;
use tokio::sync::oneshot;
use tracing::field::{Field, Visit};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use super::volume::{Volume, node_config, start_node};

pub(super) const NODES: [&str; 2] = ["node0", "node1"];
const LOCKSPACE: &str = "story";
const BYTES: usize = 32 << 10;
/// Limits how many writes of the first node are recorded. A few hundred are usually enough.
const WRITES_MAX: usize = 10_000;

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Step {
    /// Microseconds since 1970.
    pub(super) time_us: u64,
    pub(super) step: String,
    pub(super) inode: u64,
    pub(super) state: String,
}

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Story {
    /// The file that each node writes.
    pub(super) inodes: [u64; 2],
    /// The steps of the second node's write.
    pub(super) steps: Vec<Step>,
    /// The steps of the first node's write that was in progress when the second node's trylock failed.
    pub(super) other_steps: Vec<Step>,
    /// The lock server's events for each file's glock, in the format of `dlm history --json`.
    history: [serde_json::Value; 2],
}

/// Runs the two nodes with the lock server at `endpoint`.
pub(super) async fn record(endpoint: &str) -> anyhow::Result<Story> {
    let volume = Volume::prepare(None, NODES.len(), 0)?;
    let (path, server) = (volume.path().to_owned(), endpoint.to_owned());
    let (done, story) = oneshot::channel();
    // On a signal, this thread is abandoned, and its nodes end with the process.
    thread::Builder::new()
        .name("story".into())
        .spawn(move || drop(done.send(play(&path, &server))))?;
    story.await?
}

fn play(volume: &Path, endpoint: &str) -> anyhow::Result<Story> {
    let start = |name: &str| {
        start_node(NodeConfig {
            lockspace: Some(LOCKSPACE.into()),
            ..node_config(name, volume, endpoint)
        })
    };
    let nodes = [start(NODES[0])?, start(NODES[1])?];
    let mut story = write_crosswise(&nodes)?;
    let runtime = crate::program::runtime()?;
    let servers = Servers::parse(endpoint)?;
    for (inode, events) in story.inodes.into_iter().zip(&mut story.history) {
        let name = GlockName::inode(inode).resource();
        let history = runtime.block_on(inspect::history(&servers, LOCKSPACE, &name))?;
        let read = SystemTime::now();
        *events = serde_json::to_value(Vec::from_iter(
            history.events.iter().map(|it| EventDocument::new(it, read)),
        ))?;
    }
    nodes.into_iter().try_for_each(Node::stop)?;
    Ok(story)
}

fn write_crosswise([first, second]: &[Node; 2]) -> anyhow::Result<Story> {
    let task = first.task("writer");
    let mut inodes = [
        task.create_file(task.root(), "x")?,
        task.create_file(task.root(), "y")?,
    ];
    inodes.sort_unstable();
    for inode in inodes {
        task.allocate(inode, 0..BYTES as u64, false)?;
        first.forget(inode);
    }
    let [low, high] = inodes;
    let map = |node: &Node, inode| node.map(inode, 0, BYTES, Share::Shared, Protection::Read);
    let (of_high, of_low) = (map(first, high)?, map(second, low)?);
    let mut others = vec![write(&task, low, &of_high)?];
    let steps = thread::scope(|threads| {
        let told = threads.spawn(|| write(&second.task("writer"), high, &of_low));
        while !told.is_finished() && others.len() < WRITES_MAX {
            others.push(write(&task, low, &of_high)?);
        }
        told.join().ok().context("a writer has panicked")?
    })?;
    let refusal = steps
        .iter()
        .find(|it| it.step == "refused")
        .context("no trylock was refused")?;
    let other_steps = others
        .into_iter()
        .rfind(|io| io[0].time_us <= refusal.time_us)
        .unwrap_or_default();
    Ok(Story {
        inodes,
        steps,
        other_steps,
        ..Story::default()
    })
}

/// Writes once, and returns the steps.
fn write(task: &Task, target: u64, buffer: &Mapping) -> anyhow::Result<Vec<Step>> {
    let (recorder, steps) = channel();
    let _recording =
        tracing::subscriber::set_default(tracing_subscriber::registry().with(Recorder(recorder)));
    task.direct_write(target, 0, &[buffer.buf(0, BYTES)])?;
    Ok(steps.try_iter().collect())
}

struct Recorder(Sender<Step>);

impl<S: tracing::Subscriber> Layer<S> for Recorder {
    fn enabled(&self, what: &tracing::Metadata<'_>, _: Context<'_, S>) -> bool {
        what.target() == "fs_node::direct_io"
    }

    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let time_us = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
        let mut step = Step {
            time_us,
            ..Step::default()
        };
        event.record(&mut step);
        let _ = self.0.send(step);
    }
}

impl Visit for Step {
    fn record_u64(&mut self, _: &Field, inode: u64) {
        self.inode = inode;
    }

    fn record_str(&mut self, field: &Field, text: &str) {
        match field.name() {
            "step" => self.step = text.into(),
            _ => self.state = text.into(),
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn Debug) {}
}

impl Story {
    pub(super) fn title(&self) -> String {
        let ([first, second], [low, high]) = (NODES, self.inodes);
        format!(
            "{second} writes inode {high:#x} from a mapping of {low:#x}, while {first} does the reverse"
        )
    }

    /// Returns a step's time since the second node began its write.
    pub(super) fn ms(&self, step: &Step) -> f64 {
        step.time_us
            .wrapping_sub(self.steps[0].time_us)
            .cast_signed() as f64
            / 1000.0
    }

    pub(super) fn text(&self) -> String {
        let mut text = format!("One I/O under ordered: {}.\n", self.title());
        for (step, words) in told(&self.steps) {
            writeln!(text, "{:9.2} ms  {words}", self.ms(step)).expect("writing to a string");
        }
        text
    }
}

/// Describes each step of one I/O in words, omitting the lock releases.
pub(super) fn told(steps: &[Step]) -> impl Iterator<Item = (&Step, String)> {
    steps.iter().enumerate().filter_map(|(at, one)| {
        let (Step { inode, state, .. }, target) = (one, steps[0].inode);
        let has_cycled = steps[..at]
            .iter()
            .any(|it| it.step == "dropped for a cycle");
        let words = match one.step.as_str() {
            "released" => return None,
            "took" if has_cycled && *inode == target => {
                format!("retook {inode:#x} in {state}, now in order")
            }
            "took" if *inode == target => {
                format!("took the glock of its file {inode:#x} in {state}")
            }
            "took" => format!("waited in order for {inode:#x}, and took it in {state}"),
            "met a page" => {
                format!("found a page of {inode:#x} in its buffer, which needs {state}")
            }
            "tried out of order" => {
                format!("used a trylock on {inode:#x}, because it is out of order")
            }
            "refused" => "the trylock failed; waiting here could deadlock".into(),
            "dropped for a cycle" => format!("released {inode:#x}"),
            "retried" => "retried the buffer under both glocks".into(),
            other => other.into(),
        };
        Some((one, words))
    })
}
