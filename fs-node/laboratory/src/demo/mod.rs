//! The demo shows that direct I/O can deadlock or livelock a cluster if its buffer is a mapping of another file,
//! because it then needs the locks of two files. A *policy* is a way to take these locks.
//!
//! The demo starts a lock server and nodes on a shared volume, each as a process of this program ([`Child`]). It then
//! does three things:
//!
//! 1. It runs the numbered parts of the [`experiment`], through the same coordinator as `dlm workload`.
//! 2. It traces one I/O under `ordered` step by step.
//! 3. If asked to, it stress-tests each policy with two workloads, called *groups*. In `cross` the buffers map other
//!    files, and in `same-file` they map the file itself or are private.
//!
//! Like `get_user_pages`, an I/O calls the page-fault path directly for each missing page of its buffer, so the demo
//! also runs without userfaultfd. When a run's time is up, the nodes finish their current I/O through a bounce buffer,
//! so that even a livelocked run ends and can be verified.
//!
//! The demo leaves no process or temporary file behind.

mod child;
pub(crate) mod cluster;
pub(crate) mod config;
mod document;
mod error;
mod process;
pub(crate) mod progress;
mod story;
mod table;
mod timeline;
pub(crate) mod volume;

use std::fs;
use std::io::{self, Write};
use std::process::ExitCode;

use dlm_admin::nodes::Group;
use fs_node_filesystem::Policy;
use glockwork_common::signals::{INTERRUPTS, Signals};
use glockwork_workload::experiment::{self, Coordinator, Deadlock, Figures};
use glockwork_workload::runs::counted;
use glockwork_workload::runs::{Config, Settings};

pub use self::child::Child;
use self::cluster::Cluster;
use self::config::SVG_DEFAULT;
pub use self::config::{DemoArgs, DemoConfig};
use self::document::Document;
pub(crate) use self::error::DemoError;
use self::progress::Display;
use self::volume::Volume;
use crate::program::EXIT_INTERRUPTED;

/// Runs the demo to completion or until a signal arrives. Even an error leaves no process or temporary file behind.
/// The exit code is 1 after data errors, I/O errors, or a deadlock under a policy that should be deadlock-free.
pub async fn run(config: &DemoConfig) -> anyhow::Result<ExitCode> {
    let mut interrupts = Signals::listen_even_if_ignored(&INTERRUPTS).map_err(DemoError::Start)?;
    // Check the directory now, instead of failing when there is a deadlock to draw.
    let args = &config.args;
    let directory = args.svg.parent();
    let directory = directory.filter(|parent| !parent.as_os_str().is_empty());
    if let Some(Err(source)) = directory.map(fs::read_dir) {
        return Err(DemoError::Svg(args.svg.clone(), source).into());
    }
    let volume = Volume::prepare(
        config.volume.as_deref(),
        config.nodes(),
        config.files_bytes(),
    )?;
    let display = Display::new(args.json);
    display.show_progress("starting the lock server and the nodes");
    let mut demo = Demo {
        config,
        cluster: Cluster::start(args.delay.is_none_or(|delay| delay.us > 0)).await?,
        display,
        has_drawn_deadlock: false,
    };
    let outcome = tokio::select! {
        biased;
        _ = interrupts.next() => Ok(EXIT_INTERRUPTED.into()),
        outcome = demo.run(&volume) => outcome,
    };
    demo.display.clear();
    demo.cluster.end().await;
    Ok(outcome?)
}

struct Demo<'a> {
    config: &'a DemoConfig,
    cluster: Cluster,
    display: Display,
    has_drawn_deadlock: bool,
}

impl Demo<'_> {
    async fn run(&mut self, volume: &Volume) -> Result<ExitCode, DemoError> {
        let (config, args) = (self.config, &self.config.args);
        let mut document = Document {
            seed: args.seed,
            nodes: config.nodes(),
            page_faults: super::nodes::page_faults(),
            hold_rule: args.hold_rule.unwrap_or_default().name(),
            delay: args.delay.unwrap_or_default(),
            ..Document::default()
        };
        let flags = config.node_flags();
        let starting = self
            .cluster
            .start_nodes(config.nodes(), volume.path(), &flags);
        let lockspace = starting.await?;
        self.display
            .print_line(&experiment::introduction(&config.ring));
        for (number, settings) in config.experiment.parts() {
            let part = self.measure(&lockspace, &config.ring, settings).await?;
            self.display
                .print_line(&experiment::describe(number, &part));
            if let Some(deadlock) = &part.deadlock {
                self.draw_deadlock(deadlock)?;
            }
            document.parts.push(part);
        }
        if config.experiment.runs(Policy::Ordered) {
            document.story = Some(self.tell_story().await?);
        }
        if let Some(first) = config.stress.first() {
            self.display.print_line(&stress_heading(first));
        }
        for workload in &config.stress {
            let groups = [Group::Cross, Group::SameFile].into_iter();
            for (group, results) in groups.zip([&mut document.policies, &mut document.same_file]) {
                let mut settings = workload.settings();
                settings.group = Some(group);
                let result = self.measure(&lockspace, workload, settings).await?;
                self.display.print_line(&stress_result(group, &result));
                results.push(result);
            }
        }
        self.cluster.stop_nodes().await?;
        self.display.clear();
        print_result(args, &document).map_err(DemoError::Output)?;
        Ok(match document.runs().all(|run| run.clean) {
            true => ExitCode::SUCCESS,
            false => ExitCode::FAILURE,
        })
    }

    /// Runs `settings` on as many nodes as `workload` has.
    async fn measure(
        &mut self,
        lockspace: &str,
        workload: &Config,
        settings: Settings,
    ) -> Result<Figures, DemoError> {
        let nodes = vec![workload.nodes.len().to_string()];
        let coordinator = Coordinator::new(self.cluster.servers(), lockspace.into(), nodes);
        let measuring = coordinator.measure(settings, std::future::pending());
        let measured = self.cluster.watching(measuring).await??;
        Ok(measured.expect("nothing interrupts the coordinator").0)
    }

    async fn tell_story(&self) -> Result<story::Story, DemoError> {
        let (svg, display) = (&self.config.args.svg, &self.display);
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

    /// Draws the first deadlock.
    fn draw_deadlock(&mut self, deadlock: &Deadlock) -> Result<(), DemoError> {
        if self.has_drawn_deadlock {
            return Ok(());
        }
        self.has_drawn_deadlock = true;
        let (svg, path) = (&self.config.args.svg, self.config.args.svg.display());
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
}

fn stress_heading(workload: &Config) -> String {
    format!(
        "\nStress test of each policy (hold rule {}):\n   {} nodes with {} tasks each read and write {} files, {} KiB at \
         a time, for {} s, with seed {}.",
        workload.hold_rule.unwrap_or_default().name(),
        workload.nodes.len(),
        workload.tasks,
        workload.files,
        workload.io_bytes / 1024,
        workload.seconds,
        workload.seed
    )
}

fn stress_result(group: Group, result: &Figures) -> String {
    let mut text = format!(
        "   {} {group}: {} after {}; {} (at most {} in one), {}; the slowest took {:.1} s.",
        result.policy,
        result.outcome,
        counted(result.ops, "operation"),
        counted(result.lock_cycles_total, "lock cycle"),
        result.lock_cycles_max,
        counted(result.fallbacks, "fallback"),
        result.max_us as f64 / 1e6
    );
    let deadlock = result.deadlock.iter().filter(|_| !result.clean);
    for line in result.errors.iter().chain(deadlock.map(|it| &it.text)) {
        text = format!("{text}\n     {}", line.trim_start());
    }
    text
}

fn print_result(args: &DemoArgs, document: &Document) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if args.json {
        serde_json::to_writer(&mut out, document)?;
        return writeln!(out);
    }
    if args.counters {
        let cross = "Stress test, cross: direct I/O whose buffer lies in mappings of other files";
        let same = "Stress test, same file: the buffer lies in a mapping of the same file, or in private mappings";
        for (title, runs) in [
            ("The numbered parts", &document.parts),
            (cross, &document.policies),
            (same, &document.same_file),
        ] {
            if !runs.is_empty() {
                write!(out, "\n{}", table::render(title, runs))?;
            }
        }
        write!(out, "\n{}", table::LEGEND)?;
    }
    writeln!(out, "\n{}\n", experiment::verification(document.runs()))?;
    writeln!(out, "{}", experiment::table(&document.parts))
}
