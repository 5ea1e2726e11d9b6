//! The entry point of `dlm workload`, which runs an I/O load on a cluster's filesystem nodes and checks the result. It
//! does one run, compares several direct I/O locking policies, or runs the user's own program (`--exec`).

use std::io::Write;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::ExitCode;

use dlm_admin::nodes::only_volume;
use dlm_admin::rights::{self, Right};
use dlm_locks::Servers;
use glockwork_common::signals::{Signal, Signals, not_ignored};
use glockwork_runs::{ExecRun, Run, Scenario, directory, report};

use crate::arguments::{Action, WorkloadArguments};
use crate::coordinator::Plan;
use crate::display::Display;
use crate::error::WorkloadError;
use crate::exec;
use crate::experiment::{self, Coordinator, Experiment};
use crate::injector::Control;

/// The exit status that a shell reports after Ctrl-C.
const EXIT_INTERRUPTED: u8 = 130;

/// Checks that the caller has permission to send node commands. Returns the named lockspace or, if no name is given,
/// the lockspace of the only volume.
async fn lockspace(servers: &Servers, named: Option<&String>) -> Result<String, WorkloadError> {
    rights::require(servers, Right::Orders, named.map_or("", String::as_str)).await?;
    match named {
        Some(lockspace) => Ok(lockspace.clone()),
        None => only_volume(servers).await?.map_err(WorkloadError::Usage),
    }
}

/// Runs the workload on the cluster's nodes, then prints and saves the report. The exit code is 0 if the run is
/// clean.
///
/// # Errors
/// [`WorkloadError`].
pub async fn run(
    servers: &Servers,
    arguments: &WorkloadArguments,
) -> Result<ExitCode, WorkloadError> {
    boxed(servers, arguments).await
}

/// Keeps the coordinator's code in this crate. Every crate that awaits an `async fn` compiles it again.
fn boxed<'a>(
    servers: &'a Servers,
    arguments: &'a WorkloadArguments,
) -> Pin<Box<dyn Future<Output = Result<ExitCode, WorkloadError>> + Send + 'a>> {
    Box::pin(execute(servers, arguments))
}

async fn execute(
    servers: &Servers,
    arguments: &WorkloadArguments,
) -> Result<ExitCode, WorkloadError> {
    if let Some(Action::Report { runs, json }) = &arguments.action {
        return print_saved(runs, *json);
    }
    let scenario = arguments.scenario.as_deref().map(Scenario::read);
    let scenario = scenario.transpose()?;
    let has_random_faults = scenario.as_ref().is_some_and(Scenario::is_random);
    if arguments.exec.is_some() && arguments.settings().seed.is_some() && !has_random_faults {
        let why = "--seed cannot be used with --exec, unless the scenario has random faults";
        return Err(WorkloadError::Usage(why.into()));
    }
    let control = arguments.control.as_deref().map(Control::parse);
    let lockspace = lockspace(servers, arguments.lockspace.as_ref()).await?;
    let mut plan = Plan {
        servers: servers.clone(),
        lockspace,
        nodes: arguments.nodes.clone(),
        settings: arguments.settings(),
        policies: Vec::new(),
        keeps_deadlock: arguments.keep_deadlock,
        scenario,
        control: control.transpose()?,
        trace_events_max: arguments.trace_events_max(),
        display: Display::new(),
    };
    plan.settings.check()?;
    if let Some(experiment) = arguments.experiment()? {
        return run_experiment(plan, &experiment, arguments).await;
    }
    plan.draw_faults().await?;
    match &arguments.exec {
        Some(command) => run_program(plan, command, arguments).await,
        None => run_policies(plan, arguments).await,
    }
}

/// Listens for the signals that end a run gracefully. Under `nohup`, the run outlives its terminal.
fn listen() -> std::io::Result<Signals> {
    let mut signals = not_ignored(&[Signal::HUP])?;
    signals.extend([Signal::INT, Signal::TERM]);
    Signals::listen_even_if_ignored(&signals)
}

async fn interrupt(signals: &mut Signals, display: &Display) {
    signals.next().await;
    display.print("stopping; interrupt again to exit at once");
}

async fn second_interrupt() -> Result<ExitCode, WorkloadError> {
    let mut signals = Signals::listen_even_if_ignored(&[Signal::INT])?;
    signals.next().await;
    signals.next().await;
    Ok(ExitCode::from(EXIT_INTERRUPTED))
}

async fn run_program(
    mut plan: Plan,
    command: &str,
    arguments: &WorkloadArguments,
) -> Result<ExitCode, WorkloadError> {
    let mut signals = listen()?;
    let mut runs = Vec::new();
    for policies in arguments.policies() {
        plan.policies = policies;
        let ended = tokio::select! {
            ended = exec::run(&plan, command, interrupt(&mut signals, &plan.display)) => ended?,
            code = second_interrupt() => return code,
        };
        runs.push(ended.run);
        if ended.interrupted {
            print_exec(&runs, arguments.compares(), arguments.json)?;
            plan.display.print("interrupted; nothing was saved");
            return Ok(ExitCode::from(EXIT_INTERRUPTED));
        }
    }
    let code = print_exec(&runs, arguments.compares(), arguments.json)?;
    for run in runs.iter().filter(|_| !arguments.no_save) {
        let path = directory::save_exec(&arguments.out, run, plan.scenario.as_ref())?;
        plan.display.print(&format!("saved in {}", path.display()));
    }
    Ok(code)
}

async fn run_policies(
    mut plan: Plan,
    arguments: &WorkloadArguments,
) -> Result<ExitCode, WorkloadError> {
    let mut signals = listen()?;
    let mut runs = Vec::new();
    for policies in arguments.policies() {
        plan.policies = policies;
        let ended = tokio::select! {
            ended = plan.run(interrupt(&mut signals, &plan.display)) => ended?,
            code = second_interrupt() => return code,
        };
        runs.push(ended.run.0);
        if ended.interrupted {
            print(&runs, arguments.compares(), arguments.json)?;
            plan.display.print("interrupted; nothing was saved");
            return Ok(ExitCode::from(EXIT_INTERRUPTED));
        }
    }
    let compares = arguments.compares();
    print(&runs, compares, arguments.json)?;
    dlm_admin::internal::warn_of_debug_build();
    if !arguments.no_save {
        let scenario = plan.scenario.as_ref();
        let path = if compares {
            directory::save_comparison(&arguments.out, &runs, scenario)?
        } else {
            directory::save(&arguments.out, &runs[0], scenario)?
        };
        plan.display.print(&format!("saved in {}", path.display()));
    }
    Ok(verdict(&runs))
}

async fn run_experiment(
    plan: Plan,
    experiment: &Experiment,
    arguments: &WorkloadArguments,
) -> Result<ExitCode, WorkloadError> {
    let mut signals = listen()?;
    let nodes = match plan.nodes.is_empty() {
        true => vec![experiment.nodes_min().to_string()],
        false => plan.nodes,
    };
    let coordinator = Coordinator::new(plan.servers, plan.lockspace, nodes);
    let say = |text: String| {
        write(&if arguments.json {
            String::new()
        } else {
            text + "\n"
        })
    };
    let (mut parts, mut runs) = (Vec::new(), Vec::new());
    for (number, settings) in experiment.parts() {
        let measured = tokio::select! {
            measured = coordinator.measure(settings, interrupt(&mut signals, &plan.display)) => measured?,
            code = second_interrupt() => return code,
        };
        let Some((part, run)) = measured else {
            plan.display.print("interrupted; nothing was saved");
            return Ok(ExitCode::from(EXIT_INTERRUPTED));
        };
        if parts.is_empty() {
            say(experiment::introduction(&run.config))?;
        }
        say(experiment::describe(number, &part))?;
        parts.push(part);
        runs.push(run);
    }
    let verification = experiment::verification(parts.iter());
    say(format!("\n{verification}\n\n{}", experiment::table(&parts)))?;
    if arguments.json {
        write(&format!("{}\n", serde_json::json!({ "parts": parts })))?;
    }
    if !arguments.no_save {
        let path = directory::save_comparison(&arguments.out, &runs, None)?;
        plan.display.print(&format!("saved in {}", path.display()));
    }
    Ok(verdict(&runs))
}

/// Prints the report of saved runs.
fn print_saved(paths: &[PathBuf], json: bool) -> Result<ExitCode, WorkloadError> {
    let (mut runs, mut programs) = (Vec::new(), Vec::new());
    for path in paths {
        match directory::load_exec(path)? {
            None => runs.extend(directory::load(path)?),
            Some(run) if paths.len() == 1 || run.policy.is_some() => programs.push(run),
            Some(_) => {
                return Err(WorkloadError::Usage(format!(
                    "{} is a run with --exec and cannot be compared; give it alone",
                    path.display()
                )));
            }
        }
    }
    if programs.len() == paths.len() {
        return print_exec(&programs, programs.len() > 1, json);
    } else if !programs.is_empty() {
        return Err(WorkloadError::Usage(
            "runs with and without --exec cannot be compared; give one kind".into(),
        ));
    }
    print(&runs, runs.len() > 1, json)?;
    Ok(verdict(&runs))
}

fn verdict(runs: &[Run]) -> ExitCode {
    let worst = runs.iter().map(|it| it.verdict.exit_code()).max();
    ExitCode::from(worst.unwrap_or_default())
}

/// Prints a report or a JSON document. Compared runs share one report or document.
fn print(runs: &[Run], compares: bool, json: bool) -> Result<(), WorkloadError> {
    let text: String = if json {
        let rendered = match runs {
            [run] if !compares => serde_json::to_string(run),
            runs => serde_json::to_string(runs),
        };
        rendered.map_err(std::io::Error::from)? + "\n"
    } else if compares {
        report::comparison(runs)
    } else {
        runs.iter().map(report::run).collect()
    };
    write(&text)
}

/// Prints a report or a JSON document, and returns the run's exit code.
fn print_exec(runs: &[ExecRun], compares: bool, json: bool) -> Result<ExitCode, WorkloadError> {
    write(&match (compares, json) {
        (true, true) => serde_json::to_string(runs).map_err(std::io::Error::from)? + "\n",
        (false, true) => serde_json::to_string(&runs[0]).map_err(std::io::Error::from)? + "\n",
        (true, false) => report::exec_comparison(runs),
        (false, false) => report::exec(&runs[0]),
    })?;
    Ok(ExitCode::from(u8::from(runs.iter().any(|run| !run.clean))))
}

fn write(text: &str) -> Result<(), WorkloadError> {
    let mut out = std::io::stdout().lock();
    out.write_all(dlm_core::visible(text).as_bytes())?;
    out.flush()?;
    Ok(())
}
