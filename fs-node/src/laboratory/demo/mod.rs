//! `fs-node demo`: shows that direct I/O can deadlock or livelock a cluster if its buffer is a mapping of another file,
//! because it then needs the locks of two files. A *policy* is a way to take these locks.
//!
//! The demo starts a lock server and nodes on a shared volume, each as a process of this program ([`child`]). It then
//! does three things:
//!
//! 1. In each of its numbered [`parts`], two nodes write crosswise under one policy.
//! 2. It traces one I/O under `ordered` step by step ([`story`]).
//! 3. It stress-tests each policy with two workloads, called *groups*. In `cross` the buffers map other files, and in
//!    `same-file` they map the file itself or are private.
//!
//! While a workload runs ([`phase`]), the demo watches the lock graph ([`deadlock`]). Afterwards it stops the nodes,
//! and compares the volume with the written data ([`audit`]). It leaves no process or temporary file behind.

mod audit;
pub(crate) mod child;
pub(crate) mod cluster;
mod config;
pub(crate) mod deadlock;
mod document;
mod error;
mod parts;
mod phase;
pub(crate) mod process;
pub(crate) mod progress;
mod protocol;
mod report;
#[cfg(any(test, not(feature = "demo")))]
mod server_program;
mod story;
mod table;
mod timeline;
pub(crate) mod volume;

use std::fs;
use std::io::{self, Write};
use std::time::Duration;

use dlm_admin::nodes::Errors;
use fs_node::Policy;

use self::cluster::Cluster;
pub(crate) use self::config::{DemoConfig, SVG_DEFAULT};
use self::deadlock::Deadlock;
use self::document::Document;
pub(crate) use self::error::DemoError;
use self::parts::Part;
use self::phase::{PhasePlan, PhaseResult};
use self::progress::Display;
use self::report::Record;
use self::volume::Volume;
use crate::laboratory::link_delay::LinkDelay;
use crate::laboratory::workload::{Group, crosswise};

/// The `same-file` workload runs for the `cross` workload's duration divided by this, but for at least half a second.
const SAME_FILE_PART: u32 = 3;
const SAME_FILE_LENGTH_MIN: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DemoOutcome {
    Passed,
    /// There were data errors or I/O errors, or a deadlock under a policy that should be deadlock-free.
    Failed,
    /// A signal ended the demo.
    Interrupted,
}

/// Runs the demo to completion or until a signal arrives. Even an error leaves no process or temporary file behind.
pub(crate) async fn run(config: &DemoConfig) -> Result<DemoOutcome, DemoError> {
    let interrupted = process::interruption().map_err(DemoError::Start)?;
    // Check the directory now, instead of failing when there is a deadlock to draw.
    let directory = config.svg.parent();
    let directory = directory.filter(|parent| !parent.as_os_str().is_empty());
    if let Some(Err(source)) = directory.map(fs::read_dir) {
        return Err(DemoError::Svg(config.svg.clone(), source));
    }
    let layout = &config.layout;
    let path = config.volume.as_deref();
    let bytes = [layout, &crosswise::LAYOUT].map(|it| it.files as u64 * it.inode_bytes());
    let volume = Volume::prepare(path, layout.nodes, bytes.iter().sum())?;
    let mut display = Display::new(config.json);
    display.show_progress("starting the lock server");
    let mut demo = Demo {
        config,
        volume: &volume,
        cluster: Cluster::start(config.delay != Some(LinkDelay::NONE)).await?,
        display,
        has_drawn_deadlock: false,
    };
    let outcome = tokio::select! {
        biased;
        () = interrupted => Ok(DemoOutcome::Interrupted),
        outcome = demo.run() => outcome,
    };
    if !matches!(outcome, Ok(DemoOutcome::Passed | DemoOutcome::Failed)) {
        demo.display.clear();
    }
    demo.cluster.end().await;
    outcome
}

struct Demo<'a> {
    config: &'a DemoConfig,
    volume: &'a Volume,
    cluster: Cluster,
    display: Display,
    has_drawn_deadlock: bool,
}

impl Demo<'_> {
    async fn run(&mut self) -> Result<DemoOutcome, DemoError> {
        let config = self.config;
        let mut document = Document {
            seed: config.seed,
            nodes: config.layout.nodes,
            page_faults: super::nodes::page_faults(),
            hold_rule: config.stress_rule().name(),
            delay: config.stress_delay(),
            ..Document::default()
        };
        self.display.print_line(parts::INTRODUCTION);
        self.display.print_line(&format!(
            "Page faults are handled with {}.",
            document.page_faults
        ));
        for (index, plan) in parts::plans(config).into_iter().enumerate() {
            self.display.print_line(&parts::heading(index + 1, &plan));
            document.parts.push(self.run_part(plan).await?);
        }
        if config.policies.contains(&Policy::Ordered) {
            document.story = Some(self.tell_story().await?);
        }
        self.display
            .print_line(&format!("\n{}", config.describe_stress()));
        for &policy in &config.policies {
            let [cross, same] = self.stress(policy).await?;
            document.policies.push(cross);
            document.same_file.push(same);
        }
        self.display.clear();
        print_result(config, &document).map_err(DemoError::Output)?;
        Ok(if document.failed() {
            DemoOutcome::Failed
        } else {
            DemoOutcome::Passed
        })
    }

    /// Runs one numbered part on fresh nodes, then audits the volume.
    async fn run_part(&mut self, plan: PhasePlan) -> Result<Part, DemoError> {
        self.start_nodes(&plan).await?;
        let result = plan.run(&mut self.cluster, &mut self.display).await?;
        let mut part = Part::new(&plan, &result);
        self.display.print_line(&format!("   {}", part.sentence()));
        if let Some(deadlock) = &result.deadlock {
            self.show_deadlock(deadlock)?;
        }
        part.record
            .add_data_errors(&self.stop_and_audit(&plan, &result).await?);
        self.print_errors(&part.record, plan.group);
        Ok(part)
    }

    /// Runs the cross group and the same-file group under one policy on fresh nodes, then audits the volume.
    async fn stress(&mut self, policy: Policy) -> Result<[Record; 2], DemoError> {
        let config = self.config;
        let cross_plan = PhasePlan {
            policy,
            group: Group::Cross,
            layout: config.layout,
            seed: config.seed,
            length: config.stress_length(),
            rule: config.stress_rule(),
            delay: config.stress_delay(),
            crosswise: false,
        };
        let same_plan = PhasePlan {
            group: Group::SameFile,
            length: (cross_plan.length / SAME_FILE_PART).max(SAME_FILE_LENGTH_MIN),
            ..cross_plan
        };
        self.start_nodes(&cross_plan).await?;
        let cross = cross_plan.run(&mut self.cluster, &mut self.display).await?;
        let mut cross_record = Record::new(policy, &cross);
        self.display
            .print_line(&format!("   {}", report::sentence(&cross_record)));
        let same = same_plan.run(&mut self.cluster, &mut self.display).await?;
        cross_record.add_data_errors(&same.found);
        // The first part has already explained the deadlock of `block`.
        if policy != Policy::Block {
            for deadlock in [&cross.deadlock, &same.deadlock].into_iter().flatten() {
                self.display
                    .print_line(&format!("   {policy} deadlocked, which is a bug:"));
                self.show_deadlock(deadlock)?;
            }
        }
        let mut same_record = Record::new(policy, &same);
        same_record.add_data_errors(&self.stop_and_audit(&same_plan, &same).await?);
        self.print_errors(&cross_record, Group::Cross);
        self.print_errors(&same_record, Group::SameFile);
        Ok([cross_record, same_record])
    }

    async fn start_nodes(&mut self, plan: &PhasePlan) -> Result<(), DemoError> {
        let (policy, count) = (plan.policy, plan.layout.nodes);
        self.display
            .show_progress(&format!("{policy}: starting {count} nodes"));
        self.cluster
            .start_nodes(self.config, count, plan.rule, self.volume.path())
            .await
    }

    /// Stops the nodes, and returns the pages on the volume that differ from what the nodes wrote.
    async fn stop_and_audit(
        &mut self,
        plan: &PhasePlan,
        result: &PhaseResult,
    ) -> Result<Errors, DemoError> {
        let policy = plan.policy;
        self.display.show_progress(&format!(
            "{policy}: stopping the nodes, checking the volume"
        ));
        self.cluster.stop_nodes().await?;
        audit::audit(self.volume.path(), &plan.layout, &result.ledgers).map_err(DemoError::Audit)
    }

    async fn tell_story(&mut self) -> Result<story::Story, DemoError> {
        let (svg, display) = (&self.config.svg, &mut self.display);
        display.show_progress("ordered: tracing one I/O");
        let story = story::record(self.cluster.endpoint())
            .await
            .map_err(DemoError::Story)?;
        display.print_line(&format!("\n{}", story.text().trim_end()));
        // With --svg /dev/null, the user wants no picture.
        if svg.metadata().map_or(true, |it| it.is_file()) {
            let path = svg.with_file_name("glockwork-story.svg");
            display.print_line(&match fs::write(&path, timeline::render(&story)) {
                Ok(()) => format!("   The timeline is drawn in {}.", path.display()),
                Err(error) => format!(
                    "   The timeline cannot be drawn in {}: {error}",
                    path.display()
                ),
            });
        }
        Ok(story)
    }

    /// Explains a deadlock that was found and broken. Draws only the first one.
    fn show_deadlock(&mut self, deadlock: &Deadlock) -> Result<(), DemoError> {
        self.display.print_line(&deadlock.text);
        if self.has_drawn_deadlock {
            return Ok(());
        }
        self.has_drawn_deadlock = true;
        let (svg, path) = (&self.config.svg, self.config.svg.display());
        self.display
            .print_line(&match fs::write(svg, &deadlock.svg) {
                Ok(()) => {
                    format!("   The demo interrupted the waits. The lock graph is drawn in {path}.")
                }
                // The user has not asked for the picture, and the current directory may belong to root. Do not fail.
                Err(error) if svg.as_os_str() == SVG_DEFAULT => {
                    format!("   The lock graph cannot be drawn in {path}: {error}")
                }
                Err(error) => return Err(DemoError::Svg(svg.clone(), error)),
            });
        Ok(())
    }

    fn print_errors(&mut self, record: &Record, group: Group) {
        for error in &record.errors {
            self.display
                .print_line(&format!("{} {group}: {error}", record.policy));
        }
    }
}

fn print_result(config: &DemoConfig, document: &Document) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if config.json {
        serde_json::to_writer(&mut out, document)?;
        return writeln!(out);
    }
    if config.counters {
        let parts: Vec<Record> = document
            .parts
            .iter()
            .map(|part| part.record.clone())
            .collect();
        let cross = "Stress test, cross: direct I/O whose buffer lies in mappings of other files";
        let same = "Stress test, same file: the buffer lies in a mapping of the same file, or in private mappings";
        writeln!(out, "\n{}", table::render("The numbered parts", &parts))?;
        writeln!(out, "{}", table::render(cross, &document.policies))?;
        writeln!(out, "{}", table::render(same, &document.same_file))?;
        write!(out, "{}", table::LEGEND)?;
    }
    writeln!(out, "\n{}\n", document.verification())?;
    writeln!(out, "{}", parts::summary(&document.parts))
}
