//! `dlm top`: a live terminal view of the cluster's deadlocks, busiest lock resources, waiters and node caches.
//!
//! | file | topic |
//! |---|---|
//! | `feed.rs` | polls the servers and follows their events |
//! | `model.rs`, `resources.rs`, `rates.rs`, `time_by_state.rs`, `nodes.rs` | the state, as plain data |
//! | `keys.rs` | key handling |
//! | `draw.rs`, `detail.rs` | the screen, drawn into a buffer |
//! | `frame.rs` | a buffer as text and as a picture |

mod detail;
mod draw;
#[cfg(test)]
mod examples;
mod feed;
mod frame;
mod keys;
mod model;
mod nodes;
mod rates;
mod resources;
#[cfg(test)]
mod tests;
mod time_by_state;

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use crossterm::event::{Event, EventStream};
use dlm_admin::inspect;
use dlm_locks::Servers;
use glockwork_common::duration::micros;
use ratatui::DefaultTerminal;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use tokio::time::{MissedTickBehavior, interval, timeout_at};
use tokio_stream::StreamExt;

use crate::error::CommandError;
use crate::output;
use crate::signals::until_interrupted;
use feed::Updates;
use model::Model;

#[derive(Debug, Args)]
pub(crate) struct TopArguments {
    /// Collect data for two seconds, print one frame, and exit. For scripts.
    #[arg(long)]
    once: bool,

    /// The width and height of the frame, with --once.
    #[arg(long, value_name = "COLUMNSxROWS", default_value = "120x40", value_parser = size, requires = "once")]
    size: Size,

    /// The format of the frame, with --once.
    #[arg(long, value_enum, default_value_t = Format::Text, requires = "once")]
    format: Format,

    /// Write the frame to this file instead of standard output.
    #[arg(long, short, value_name = "FILE", requires = "once")]
    output: Option<PathBuf>,
}

pub(crate) const HELP: &str = "\
Current deadlocks appear at the top, in red. Rates cover the last five seconds.
A second list shows the waiters, longest wait first.

Keys:
  g w c d n   sort by grants, waits, callbacks, demotions, or name
  /           filter by name or path: a substring, or a pattern with * and ?;
              or by a file's inode number from ls -i
  Tab         switch to the other list
  Up, Down    select; k and j do the same
  Enter       show one resource: its queues, and a breakdown of its time
  Esc         go back, or else clear the filter, or else quit
  q, Ctrl-C   quit

Examples:
  dlm top
  dlm top --once --format svg --output top.svg";

/// How a frame is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Plain text.
    Text,
    /// An SVG image.
    Svg,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Size {
    columns: u16,
    rows: u16,
}

fn size(text: &str) -> Result<Size, String> {
    let parse = |text: &str| text.parse().ok().filter(|count| (10..=500).contains(count));
    let both = text.split_once('x');
    let both = both.and_then(|(columns, rows)| Some((parse(columns)?, parse(rows)?)));
    let (columns, rows) = both.ok_or("give columns and rows, 10 to 500 of each: 120x40")?;
    Ok(Size { columns, rows })
}

/// The redraw interval while no key is pressed.
const DRAWN_EVERY: Duration = Duration::from_millis(250);

/// `--once` collects data for `ONCE_MIN`, or for up to `ONCE_MAX` if replies are missing.
const ONCE_MIN: Duration = Duration::from_secs(2);
const ONCE_MAX: Duration = Duration::from_secs(10);

pub(crate) async fn run(
    servers: &Servers,
    arguments: &TopArguments,
) -> Result<ExitCode, CommandError> {
    let has_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    if !arguments.once && !has_terminal {
        return Err(CommandError::NoTerminal);
    }
    // Report an unreachable cluster before taking over the screen.
    inspect::status(servers).await?;
    if arguments.once {
        print_one_frame(servers, arguments).await?;
        return Ok(ExitCode::SUCCESS);
    }
    until_interrupted(run_interactive(servers)).await
}

/// Microseconds since monitoring began. Never zero, so that an earlier time always exists.
struct Clock(Instant);

impl Clock {
    fn now_us(&self) -> u64 {
        micros(self.0.elapsed()) + 1
    }
}

async fn print_one_frame(servers: &Servers, arguments: &TopArguments) -> Result<(), CommandError> {
    let clock = Clock(Instant::now());
    let mut model = Model::new(clock.now_us());
    let mut updates = Updates::begin(servers);
    let begun = tokio::time::Instant::now();
    let until = |model: &Model| {
        if model.is_complete() {
            begun + ONCE_MIN
        } else {
            begun + ONCE_MAX
        }
    };
    while let Ok(update) = timeout_at(until(&model), updates.next()).await {
        model.apply(clock.now_us(), update);
    }
    let Size { columns, rows } = arguments.size;
    let area = Rect::new(0, 0, columns, rows);
    let mut frame = Buffer::empty(area);
    draw::screen(&model, clock.now_us(), area, &mut frame);
    let rendered = match arguments.format {
        Format::Text => frame::text(&frame),
        Format::Svg => frame::svg(&frame),
    };
    output::write(arguments.output.as_deref(), &rendered)
}

/// The terminal in full-screen mode. It is restored on drop and on any panic.
struct Screen(DefaultTerminal);

impl Screen {
    fn take() -> io::Result<Self> {
        // Undo a partial initialization.
        ratatui::try_init()
            .map(Self)
            .inspect_err(|_| ratatui::restore())
    }

    fn draw(&mut self, model: &Model, now_us: u64) -> io::Result<()> {
        let drawn = self.0.draw(|frame| {
            let area = frame.area();
            draw::screen(model, now_us, area, frame.buffer_mut());
        });
        drawn.map(drop)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        ratatui::restore();
    }
}

async fn run_interactive(servers: &Servers) -> Result<(), CommandError> {
    let clock = Clock(Instant::now());
    let mut model = Model::new(clock.now_us());
    let mut updates = Updates::begin(servers);
    let mut screen = Screen::take().map_err(CommandError::Terminal)?;
    let mut keys = EventStream::new();
    let mut every = interval(DRAWN_EVERY);
    every.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !model.view.ended {
        tokio::select! {
            event = keys.next() => match event {
                Some(Ok(Event::Key(key))) => model.press(clock.now_us(), key),
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(CommandError::Terminal(error)),
                // The terminal is gone.
                None => return Ok(()),
            },
            update = updates.next() => {
                model.apply(clock.now_us(), update);
                while let Some(update) = updates.try_next() {
                    model.apply(clock.now_us(), update);
                }
                continue;
            }
            _ = every.tick() => {}
        }
        screen
            .draw(&model, clock.now_us())
            .map_err(CommandError::Terminal)?;
    }
    Ok(())
}
