//! `fs-node inspect journals`: prints the state of a gfs2 volume's journals, and what a replay would do.

use std::io::Write;

use fs_core::gfs2::journal::{Head, Replay};
use fs_core::gfs2::{Error, JournalFiles, System};
use glockwork_common::table::Table;
use serde::Serialize;

use super::error::damage_text;
use super::text::{timestamp, write_json};
use super::{InspectError, View};
use crate::replay::plan_replay;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    Clean,
    Dirty,
    Damaged,
}

/// The report on one journal.
#[derive(Debug, Serialize)]
pub(super) struct JournalView {
    pub(super) journal: usize,
    pub(super) state: State,
    /// The inode numbers of the journal and of its per-node files.
    ino: u64,
    statfs_change_ino: u64,
    quota_change_ino: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    log: Option<Log>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// The fields of a journal's newest header, and what a replay finds between the tail and that header.
#[derive(Debug, Serialize)]
struct Log {
    /// The journal's length in blocks. `head` and `tail` are block numbers within the journal.
    blocks: u32,
    sequence: u64,
    head: u32,
    tail: u32,
    written: [i64; 2],
    replay: Option<Replayed>,
}

#[derive(Debug, Serialize)]
struct Replayed {
    /// The counts of log flushes (commits), of block copies in them, of revoked copies, and of blocks that a replay
    /// would write.
    flushes: u32,
    found: u32,
    revoked: u32,
    blocks: usize,
}

/// Examines all journals. A damaged one is reported, and does not affect the others.
pub(super) fn examine(view: &View<'_>, system: &System) -> Vec<JournalView> {
    let journals = system.journals.iter().enumerate();
    journals
        .map(|(number, files)| {
            // A replayed view has already read every journal, except any that the replay itself adds.
            if let Some(replay) = view.replays.and_then(|replays| replays.get(number)) {
                return JournalView::new(number, files, Ok(replay));
            }
            let replay = plan_replay(view.blocks, *files, view.length);
            JournalView::new(number, files, replay.as_ref())
        })
        .collect()
}

impl JournalView {
    fn new(journal: usize, files: &JournalFiles, read: Result<&Replay, &Error>) -> Self {
        Self {
            journal,
            state: match read {
                Ok(replay) if replay.head.is_clean() => State::Clean,
                Ok(_) => State::Dirty,
                Err(_) => State::Damaged,
            },
            ino: files.journal,
            statfs_change_ino: files.statfs,
            quota_change_ino: files.quota,
            log: read.ok().map(Log::new),
            error: read.err().map(damage_text),
        }
    }

    fn row(&self) -> [String; 8] {
        let state = match self.state {
            State::Clean => "clean",
            State::Dirty => "dirty",
            State::Damaged => "damaged",
        };
        let log = |format: fn(&Log) -> String| self.log.as_ref().map_or_else(|| "-".into(), format);
        [
            self.journal.to_string(),
            state.into(),
            self.ino.to_string(),
            log(|log| log.blocks.to_string()),
            log(|log| log.sequence.to_string()),
            log(|log| log.head.to_string()),
            log(|log| log.tail.to_string()),
            match (&self.error, &self.log) {
                (Some(error), _) => error.clone(),
                (None, Some(log)) => log.remark(),
                (None, None) => String::new(),
            },
        ]
    }
}

impl Log {
    fn new(replay: &Replay) -> Self {
        let Head {
            sequence,
            position,
            tail,
            written,
            ..
        } = replay.head;
        Self {
            blocks: replay.journal().length(),
            sequence,
            head: position,
            tail,
            written: [written.seconds, written.nanoseconds.into()],
            replay: (!replay.head.is_clean()).then(|| Replayed {
                flushes: replay.flushes,
                found: replay.found,
                revoked: replay.revoked,
                blocks: replay.blocks().count(),
            }),
        }
    }

    fn remark(&self) -> String {
        let [seconds, nanoseconds] = self.written;
        let written = timestamp(fs_core::gfs2::disk::Time {
            seconds,
            nanoseconds: nanoseconds as u32,
        });
        match &self.replay {
            None => format!("written {written}"),
            Some(replay) => format!(
                "a replay writes {} blocks from {} flushes",
                replay.blocks, replay.flushes
            ),
        }
    }
}

pub(super) fn show(view: &View<'_>, json: bool, out: &mut dyn Write) -> Result<(), InspectError> {
    let journals = examine(view, &view.system()?);
    if json {
        write_json(out, &journals)?;
    } else {
        let mut table = Table::new(&[
            ">JOURNAL",
            "<STATE",
            ">INODE",
            ">BLOCKS",
            ">SEQUENCE",
            ">HEAD",
            ">TAIL",
            "<",
        ]);
        journals.iter().for_each(|journal| table.row(journal.row()));
        write!(out, "{table}")?;
    }
    let damaged = journals.iter().filter_map(|journal| journal.error.as_ref());
    view.damage(damaged.clone().count() as u64, damaged.clone().next())
}
