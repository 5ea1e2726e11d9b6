//! A workload of the coherence checker for two mounts: four of its six programs append records to a log at once,
//! without a lock, and all six read it. Each program runs `play`, and `verify` checks the log afterwards.

use std::fs;
use std::io;
use std::path::Path;

use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};

use super::program::{Board, Checked, Program, require};
use super::ways::{Get, Measure, Opened, PIECE_BYTES_MAX, Put};

const NAME: &str = "log";
const WRITERS: usize = 4;
const LOG_BYTES_MAX: usize = 16 << 20;
const HEAD_BYTES: usize = 16;

// Indexes into the `Board`, an array of counters that the programs share outside the volume: the bytes of all appends
// that have begun, the bytes of those that are done, and the number of records of each writer.
const BEGUN: usize = 0;
const DONE: usize = 1;
const RECORDS: usize = 2;

/// Builds a record from its header: the writer, the record's number, its length, and its lowest possible offset.
fn record(head: [usize; 4]) -> Vec<u8> {
    let mut bytes = head.map(|field| (field as u32).to_le_bytes()).concat();
    bytes.resize(head[2], 0);
    let seed = head[1] * WRITERS + head[0];
    SmallRng::seed_from_u64(seed as u64).fill_bytes(&mut bytes[HEAD_BYTES..]);
    bytes
}

/// Checks the log from its start, piece by piece.
#[derive(Default)]
struct Follower {
    /// The file offset of `rest`, which holds the bytes of an incomplete record.
    at: usize,
    rest: Vec<u8>,
    records: [usize; WRITERS],
}

impl Follower {
    fn end(&self) -> usize {
        self.at + self.rest.len()
    }

    fn take(&mut self, bytes: &[u8]) -> Checked {
        self.rest.extend(bytes);
        let mut rest = &self.rest[..];
        while rest.len() >= HEAD_BYTES {
            let field = |at: usize| u32::from_le_bytes(rest[at..at + 4].try_into().expect("four"));
            let (head, at) = ([0, 4, 8, 12].map(|at| field(at) as usize), self.at);
            let [writer, number, length, offset_min] = head;
            let is_next = self.records.get(writer) == Some(&number)
                && (HEAD_BYTES..=PIECE_BYTES_MAX).contains(&length)
                && offset_min <= at;
            let records = self.records;
            require(is_next, || {
                format!(
                    "after {records:?} records, {at} has [writer, number, length, least offset] = {head:?}"
                )
            })?;
            if rest.len() < length {
                break;
            }
            let (found, written) = (&rest[..length], record(head));
            require(found == written, || {
                let same = found
                    .iter()
                    .zip(&written)
                    .take_while(|(a, b)| a == b)
                    .count();
                let shown = &found[same..length.min(same + HEAD_BYTES)];
                format!(
                    "the record {head:?} at {at} has {shown:02x?} at {}",
                    at + same
                )
            })?;
            self.records[writer] += 1;
            self.at += length;
            rest = &rest[length..];
        }
        self.rest = rest.to_vec();
        Ok(())
    }
}

pub(super) fn prepare(dir: &Path) -> io::Result<()> {
    fs::write(dir.join(NAME), "")
}

pub(super) fn play(program: &Program) -> Checked {
    let (board, writes) = (&program.board, program.number < WRITERS);
    let put = program.pick_shared(&[Put::Append, Put::AppendReadable]);
    let length_max = program.pick_shared(&[100, 3000, PIECE_BYTES_MAX]);
    // Leave out the last way of reading, a mapping, because it does not tell where the log ends.
    let gets = program.shared_subset(&Get::CACHED[..Get::CACHED.len() - 1]);
    let measures = program.shared_subset(&Measure::ALL);
    let opened = Opened::new(program, NAME, writes)?;
    let mut follower = Follower::default();
    // `seen` is the largest size that this program has seen. `known` is the least size that its mount's kernel must
    // have cached. `known` can be smaller, because calls such as `sendfile` use the cached size and do not refresh it.
    let (mut seen, mut known) = (0, 0);
    program.repeat(usize::MAX, || {
        let least = board.get(DONE).max(seen);
        if writes && least < LOG_BYTES_MAX && program.one_in(2) {
            let (mine, length) = (
                RECORDS + program.number,
                program.within(HEAD_BYTES..=length_max),
            );
            let bytes = record([program.number, board.get(mine), length, least]);
            board.add(BEGUN, length);
            opened.put(program, put, least, &bytes)?;
            board.add(DONE, length);
            board.add(mine, 1);
            return Ok(());
        }
        if program.one_in(2) {
            let way = program.pick(&measures);
            seen = opened.measure(program, way)?;
            known = if way == Measure::SeekEnd { known } else { seen };
            let sizes = least..=board.get(BEGUN);
            return require(sizes.contains(&seen), || {
                format!("{way:?} gave {seen}, not {sizes:?}")
            });
        }
        let (way, at) = (program.pick(&gets), follower.end());
        let length = if way.asks_for_size() {
            1 << 17
        } else {
            PIECE_BYTES_MAX
        };
        let got = opened.get(program, way, at..at + length);
        follower.take(&got.map_err(|error| format!("{way:?} failed: {error}"))?)?;
        let end = follower.end();
        seen = seen.max(end);
        known = if way.asks_for_size() { least } else { known };
        require(end >= known.min(at + length), || {
            format!("{way:?} stopped at {end}, though the log had {known} bytes")
        })
    })
}

pub(super) fn verify(board: &Board, dir: &Path) -> Checked {
    let mut follower = Follower::default();
    follower.take(&fs::read(dir.join(NAME)).map_err(|error| error.to_string())?)?;
    let records = std::array::from_fn(|writer| board.get(RECORDS + writer));
    let (found, written) = (
        (follower.end(), follower.records),
        (board.get(DONE), records),
    );
    require(found == written, || {
        format!("the log has the size and records {found:?}, not {written:?}")
    })
}
