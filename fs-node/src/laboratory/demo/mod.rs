//! `fs-node demo`: shows that direct I/O can deadlock a cluster if its buffer is a mapping of another file, because it
//! then needs the locks of two files. A *policy* is a way to take these locks. `block` simply waits for them and
//! deadlocks, and the other policies do not.
//!
//! The demo starts a lock server and nodes on a shared volume, each as a process of this program ([`child`]). For each
//! policy it runs two workloads, called *groups* ([`phase`]): in `cross` the buffers map other files, and in
//! `same-file` they map the file itself or are private. It watches the lock graph ([`deadlock`]), stops the nodes, and
//! compares the volume with the written data ([`audit`]). Then it follows one I/O step by step ([`story`]). It leaves no
//! process or temporary file behind.

mod audit;
pub(crate) mod child;
pub(crate) mod cluster;
mod config;
pub(crate) mod deadlock;
mod error;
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

use fs_node::Policy;

use self::cluster::Cluster;
pub(crate) use self::config::{DemoConfig, SVG_DEFAULT};
use self::deadlock::Deadlock;
pub(crate) use self::error::DemoError;
use self::phase::PhasePlan;
use self::progress::Display;
use self::report::{Document, Record};
use self::volume::Volume;
use crate::laboratory::workload::Group;

/// The same-file group runs for the cross group's time divided by this, but at least half a second.
const SAME_FILE_PART: u32 = 3;
const SAME_FILE_LENGTH_MIN: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DemoOutcome {
    Passed,
    /// Data errors, I/O errors, or a deadlock under a policy that promises none.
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
    let bytes = layout.files as u64 * layout.inode_bytes();
    let volume = Volume::prepare(path, layout.nodes, bytes)?;
    let mut display = Display::new(config.json);
    display.show_progress("starting the lock server");
    let mut cluster = Cluster::start().await?;
    let outcome = tokio::select! {
        biased;
        () = interrupted => Ok(DemoOutcome::Interrupted),
        outcome = run_policies(config, &volume, &mut cluster, &mut display) => outcome,
    };
    if !matches!(outcome, Ok(DemoOutcome::Passed | DemoOutcome::Failed)) {
        display.clear();
    }
    cluster.end().await;
    outcome
}

async fn run_policies(
    config: &DemoConfig,
    volume: &Volume,
    cluster: &mut Cluster,
    display: &mut Display,
) -> Result<DemoOutcome, DemoError> {
    let mut document = Document {
        seed: config.seed,
        nodes: config.layout.nodes,
        page_faults: super::nodes::page_faults(),
        hold_rule: config.hold_rule.name(),
        ..Document::default()
    };
    display.print_line(&config.describe());
    display.print_line(&format!(
        "Page faults come through {}.",
        document.page_faults
    ));
    let mut drawn = false;
    for &policy in &config.policies {
        let [cross, same] =
            run_policy(config, volume, cluster, display, policy, &mut drawn).await?;
        document.policies.push(cross);
        document.same_file.push(same);
    }
    if config.policies.contains(&Policy::Ordered) {
        document.story = Some(tell_story(config, cluster, display).await?);
    }
    display.clear();
    print_result(config, &document).map_err(DemoError::Output)?;
    Ok(if document.failed() {
        DemoOutcome::Failed
    } else {
        DemoOutcome::Passed
    })
}

/// Runs the cross group and the same-file group under one policy on fresh nodes, then audits the volume.
async fn run_policy(
    config: &DemoConfig,
    volume: &Volume,
    cluster: &mut Cluster,
    display: &mut Display,
    policy: Policy,
    drawn: &mut bool,
) -> Result<[Record; 2], DemoError> {
    display.show_progress(&format!("{policy}: starting {} nodes", config.layout.nodes));
    cluster.start_nodes(config, volume.path()).await?;
    let phase = |group, length| PhasePlan {
        policy,
        group,
        layout: config.layout,
        seed: config.seed,
        length,
    };
    let cross = phase(Group::Cross, config.length)
        .run(cluster, display)
        .await?;
    let mut cross_record = Record::new(policy, &cross);
    if let Some(deadlock) = &cross.deadlock {
        show_deadlock(config, display, policy, deadlock, drawn)?;
    }
    print_errors(display, &cross_record, Group::Cross);

    let length = (config.length / SAME_FILE_PART).max(SAME_FILE_LENGTH_MIN);
    let same = phase(Group::SameFile, length).run(cluster, display).await?;
    cross_record.add_data_errors(&same.found);
    let mut same_record = Record::new(policy, &same);
    if let Some(deadlock) = &same.deadlock {
        show_deadlock(config, display, policy, deadlock, drawn)?;
    }
    display.show_progress(&format!(
        "{policy}: stopping the nodes, checking the volume"
    ));
    cluster.stop_nodes().await?;
    let wrong = audit::audit(volume.path(), &config.layout, &same.ledgers);
    same_record.add_data_errors(&wrong.map_err(DemoError::Audit)?);
    print_errors(display, &same_record, Group::SameFile);
    Ok([cross_record, same_record])
}

async fn tell_story(
    config: &DemoConfig,
    cluster: &Cluster,
    display: &mut Display,
) -> Result<story::Story, DemoError> {
    display.show_progress("ordered: following one I/O");
    let story = story::record(cluster.endpoint())
        .await
        .map_err(DemoError::Story)?;
    display.print_line(&format!("\n{}", story.text().trim_end()));
    // With --svg /dev/null, the user wants no picture.
    if config.svg.metadata().map_or(true, |it| it.is_file()) {
        let path = config.svg.with_file_name("glockwork-story.svg");
        display.print_line(&match fs::write(&path, timeline::render(&story)) {
            Ok(()) => format!("The timeline is drawn in {}.", path.display()),
            Err(error) => format!(
                "The timeline cannot be drawn in {}: {error}",
                path.display()
            ),
        });
    }
    Ok(story)
}

/// Reports a deadlock that was found and broken. Draws only the first one, and leaves out a second of `block`.
fn show_deadlock(
    config: &DemoConfig,
    display: &mut Display,
    policy: Policy,
    deadlock: &Deadlock,
    drawn: &mut bool,
) -> Result<(), DemoError> {
    if *drawn && policy == Policy::Block {
        return Ok(());
    }
    display.print_line(&format!(
        "\n{policy}: the nodes deadlocked, until the demo interrupted their waits. The cycle in the lock graph:"
    ));
    display.print_line(&deadlock.text);
    if !*drawn {
        let path = config.svg.display();
        display.print_line(&match fs::write(&config.svg, &deadlock.svg) {
            Ok(()) => format!("The graph is drawn in {path}."),
            // The user has not asked for it, and may be in a directory of root's.
            Err(error) if config.svg.as_os_str() == SVG_DEFAULT => {
                format!("The graph cannot be drawn in {path}: {error}")
            }
            Err(error) => return Err(DemoError::Svg(config.svg.clone(), error)),
        });
        *drawn = true;
    }
    Ok(())
}

fn print_errors(display: &mut Display, record: &Record, group: Group) {
    for error in &record.errors {
        display.print_line(&format!("{} {group}: {error}", record.policy));
    }
}

fn print_result(config: &DemoConfig, document: &Document) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if config.json {
        serde_json::to_writer(&mut out, document)?;
        return writeln!(out);
    }
    let cross = "Cross: direct I/O whose buffer lies in mappings of other files";
    let same = "Same file: the buffer lies in a mapping of the same file, or in private mappings";
    writeln!(out, "\n{}", table::render(cross, &document.policies))?;
    writeln!(out, "{}", table::render(same, &document.same_file))?;
    writeln!(out, "{}", table::LEGEND)?;
    for &policy in &config.policies {
        writeln!(out, "{policy:15}{}", table::origin(policy))?;
    }
    writeln!(out)?;
    for sentence in document.sentences() {
        writeln!(out, "{sentence}")?;
    }
    Ok(())
}
