//! The lines that a filesystem node prints in the spool workload, a crash test. They tell the parent process which
//! state of each file must survive if the node is killed.
//!
//! A `Slot` identifies a file, and a *cell* is one page of it. A *generation* is a number that grows with every write.

use std::fmt;
use std::str::FromStr;

use super::content::Found;
use super::{CELLS, Slot};

/// The contents of a file's cells.
pub type Cells = [Found; CELLS];

/// The state of an existing file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// The index of its directory.
    pub directory: usize,
    /// Its length in bytes.
    pub size: u64,
    /// The generation in its extended attribute, or 0 if it has none.
    pub attribute: u64,
    /// The minimum contents of its cells.
    pub cells: Cells,
}

/// One line of a node's output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// The node has mounted the volume.
    Mounted {
        /// The number of dirty journals that belonged to no node.
        dirty: u64,
    },
    /// The number of dead nodes' journals that the node has replayed so far.
    Replays(u64),
    /// The file may now be in any state, but must never contain another file's bytes.
    Changing(Slot),
    /// The file may now also be in this directory.
    Moving(Slot, usize),
    /// This state is durable. `None` means that the file does not exist.
    Durable(Slot, Option<File>),
    /// The node found the file in this state when it started. `None` means that the file does not exist.
    Found(Slot, Option<File>),
    /// The node has examined all its files.
    Ready,
    /// The session is lost: the cluster considers the node dead.
    Lost(String),
    /// A check or an operation failed.
    Failed(String),
    /// The node has left the volume.
    Ended,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mounted { dirty } => write!(f, "mounted {dirty}"),
            Self::Replays(count) => write!(f, "replays {count}"),
            Self::Changing(slot) => write!(f, "changing {}", slot.number()),
            Self::Moving(slot, directory) => write!(f, "moving {} {directory}", slot.number()),
            Self::Durable(slot, file) => {
                write!(f, "durable {} {}", slot.number(), Words(file.as_ref()))
            }
            Self::Found(slot, file) => {
                write!(f, "found {} {}", slot.number(), Words(file.as_ref()))
            }
            Self::Ready => f.write_str("ready"),
            Self::Lost(why) => write!(f, "lost {}", why.replace('\n', " ")),
            Self::Failed(what) => write!(f, "failed {}", what.replace('\n', " ")),
            Self::Ended => f.write_str("ended"),
        }
    }
}

/// Formats a file's state for a line.
struct Words<'a>(Option<&'a File>);

impl fmt::Display for Words<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(file) = self.0 else {
            return f.write_str("gone");
        };
        write!(f, "{} {} {}", file.directory, file.size, file.attribute)?;
        let mut cells = file.cells.iter();
        cells.try_for_each(|cell| write!(f, " {} {}", cell.oldest, cell.words))
    }
}

/// The error for any other line, such as a log message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Other;

impl FromStr for Report {
    type Err = Other;

    fn from_str(line: &str) -> Result<Self, Other> {
        let (kind, rest) = line.split_once(' ').unwrap_or((line, ""));
        let text = || rest.to_owned();
        let numbers: Result<Vec<u64>, _> = rest.split(' ').map(str::parse).collect();
        let first = || numbers.as_ref().ok().and_then(|all| all.first().copied());
        let slot = || {
            rest.split(' ')
                .next()
                .and_then(|number| number.parse().ok())
        };
        let slot = || slot().map(Slot::nth).ok_or(Other);
        let file = || match rest.ends_with(" gone") {
            true => Ok(None),
            false => numbers
                .as_ref()
                .map_err(|_| Other)
                .and_then(|all| file(all))
                .map(Some),
        };
        Ok(match kind {
            "mounted" => Self::Mounted {
                dirty: first().ok_or(Other)?,
            },
            "replays" => Self::Replays(first().ok_or(Other)?),
            "changing" => Self::Changing(slot()?),
            "moving" => {
                let to = numbers.as_ref().ok().and_then(|all| all.get(1));
                Self::Moving(slot()?, *to.ok_or(Other)? as usize)
            }
            "durable" => Self::Durable(slot()?, file()?),
            "found" => Self::Found(slot()?, file()?),
            "ready" => Self::Ready,
            "lost" => Self::Lost(text()),
            "failed" => Self::Failed(text()),
            "ended" => Self::Ended,
            _ => return Err(Other),
        })
    }
}

fn file(numbers: &[u64]) -> Result<File, Other> {
    let [_, directory, size, attribute, cells @ ..] = numbers else {
        return Err(Other);
    };
    if cells.len() != 2 * CELLS {
        return Err(Other);
    }
    Ok(File {
        directory: *directory as usize,
        size: *size,
        attribute: *attribute,
        cells: std::array::from_fn(|cell| Found {
            oldest: cells[2 * cell],
            words: cells[2 * cell + 1] as usize,
        }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_parses_back() {
        let file = File {
            directory: 2,
            size: 77,
            attribute: 9,
            cells: std::array::from_fn(|cell| Found {
                oldest: cell as u64,
                words: 3 * cell,
            }),
        };
        let slot = Slot::nth(7);
        for report in [
            Report::Mounted { dirty: 1 },
            Report::Replays(3),
            Report::Changing(slot),
            Report::Moving(slot, 1),
            Report::Durable(slot, Some(file.clone())),
            Report::Durable(slot, None),
            Report::Found(slot, Some(file)),
            Report::Ready,
            Report::Lost("a lease".into()),
            Report::Failed("a word".into()),
            Report::Ended,
        ] {
            assert_eq!(report.to_string().parse(), Ok(report));
        }
        assert_eq!("2026-01-01 INFO".parse::<Report>(), Err(Other));
    }
}
