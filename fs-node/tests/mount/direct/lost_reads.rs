//! Tests that a direct read from another filesystem into a mapping is reported if it loses its data, and that other
//! uses of a mapping's pages cause no error. Some kernels refuse the BPF programs for this, so `checker/guest.rs` runs
//! these checks in a guest too.

use std::fs::{self, File};
use std::os::fd::IntoRawFd;
use std::os::unix::fs::FileExt;
use std::panic::Location;
use std::{io, thread};

use glockwork_testing::needs::has;
use glockwork_testing::wait::until;

use crate::caller::Memory;
use crate::far::FarDisk;
use crate::page::PAGE_BYTES;
use crate::site::{Site, together};
use crate::stage::{Device, Mounted, Stage, assert_eio, open_to_update, run};

const BYTES: usize = 16 * PAGE_BYTES;
/// Where the transfers begin on the far disk, which does not delay the first blocks.
const OFFSET: u64 = 1 << 20;

/// The file `table`, with a shared mapping of its start.
struct Table {
    file: File,
    memory: Memory,
}

impl Table {
    #[track_caller]
    fn new(site: &Site<'_>, side: usize) -> Self {
        // The host gives up on a guest that prints nothing.
        println!("a new table for {}", Location::caller());
        fs::write(site.path(side, "table"), [b'-'; 2 * BYTES]).unwrap();
        let file = open_to_update(site.path(side, "table"), 0);
        let memory = Memory::new(Some(&file), BYTES);
        Self { file, memory }
    }

    #[track_caller]
    fn assert_no_error(self) {
        self.file.sync_all().unwrap();
        close(self.file).unwrap();
    }
}

fn close(file: File) -> io::Result<()> {
    Ok(nix::unistd::close(file.into_raw_fd())?)
}

/// Runs `meanwhile` while the far disk holds back its reply to `transfer`.
fn during(far: &FarDisk, transfer: impl FnOnce() + Send, meanwhile: impl FnOnce()) {
    thread::scope(|scope| {
        let (_held, before) = (far.hold(), far.counts().requests);
        scope.spawn(transfer);
        until("the transfer has begun", || far.counts().requests > before);
        meanwhile();
    });
}

/// Reads `source` into the mapping, and runs `meanwhile` with the mapped file while the pages are pinned.
fn read_into(table: &mut Table, (far, source): (&FarDisk, &File), meanwhile: impl FnOnce(&File)) {
    let bytes = table.memory.bytes();
    let read = || source.read_exact_at(bytes, OFFSET).unwrap();
    during(far, read, || meanwhile(&table.file));
}

/// Makes node 0 drop its pages of the table.
fn take_table(site: &Site<'_>) {
    let other = File::open(site.path(1, "table")).unwrap();
    other.read_exact_at(&mut [0], BYTES as u64).unwrap();
}

/// Runs all checks. The second mount must have `--async-direct-io`.
pub(crate) fn check_lost_reads(stage: &Stage, mounts: &[Mounted; 2]) {
    let site = &Site::new(stage, mounts, "lost");
    fs::write(stage.path("image"), vec![b'x'; 2 * OFFSET as usize]).unwrap();
    let far = FarDisk::of_image(&stage.path("image"), &stage.path("far"));
    let disk = stage.path("far/disk");
    let path = run(stage.command("losetup").args(["-f", "--show"]).arg(&disk));
    let device = Device {
        path: path.trim().into(),
    };
    own_reads_cause_no_error(site);
    for path in [&disk, &device.path] {
        let source = (&far, &open_to_update(path, libc::O_DIRECT));
        a_loss_is_reported(site, source, |_| take_table(site));
        let grow = |file: &File| file.set_len(3 * BYTES as u64).unwrap();
        a_loss_is_reported(site, source, grow);
        harmless_transfers_cause_no_error(site, source);
    }
    a_later_handle_learns_of_a_loss(site, (&far, &open_to_update(&disk, libc::O_DIRECT)));
    assert!(mounts[0].log().contains("lost/table"), "a warning names it");
}

fn a_loss_is_reported(site: &Site<'_>, source: (&FarDisk, &File), drop_pages: impl FnOnce(&File)) {
    let mut table = Table::new(site, 0);
    let second = open_to_update(site.path(0, "table"), 0);
    read_into(&mut table, source, drop_pages);
    assert!(!site.read("table").contains(&b'x'), "the data is lost");
    close(File::open(site.path(0, "table")).unwrap()).unwrap();
    assert_eio(close(table.file.try_clone().unwrap()), "a duplicate");
    for file in [table.file, second] {
        assert_eio(file.sync_data(), "the first sync");
        file.sync_all().unwrap();
        assert_eio(close(file), "the last close");
    }
    Table::new(site, 0).assert_no_error();
}

fn a_later_handle_learns_of_a_loss(site: &Site<'_>, source: (&FarDisk, &File)) {
    let mut table = Table::new(site, 0);
    read_into(&mut table, source, |_| take_table(site));
    drop(table);
    let later = File::open(site.path(0, "table")).unwrap();
    assert_eio(later.sync_all(), "the first sync");
    later.sync_all().unwrap();
}

fn harmless_transfers_cause_no_error(site: &Site<'_>, source @ (far, file): (&FarDisk, &File)) {
    // The pages are dropped only after the read.
    let mut table = Table::new(site, 0);
    read_into(&mut table, source, |it| it.sync_all().unwrap());
    take_table(site);
    assert!(site.read("table")[..BYTES] == [b'x'; BYTES]);

    // A direct write does not change its pinned pages.
    let bytes = table.memory.bytes();
    bytes.fill(b'x');
    let write = || file.write_all_at(bytes, OFFSET).unwrap();
    during(far, write, || take_table(site));

    // A pipe refers to the pages.
    let (_reader, writer) = io::pipe().unwrap();
    rustix::fs::sendfile(&writer, &table.file, Some(&mut 0), BYTES).unwrap();
    take_table(site);

    // A truncation discards the data anyway.
    read_into(&mut table, source, |it| it.set_len(0).unwrap());
    table.assert_no_error();
}

/// Reads the volume itself into a mapping, in each way that bypasses the page cache, while the other node takes the
/// mapped file.
fn own_reads_cause_no_error(site: &Site<'_>) {
    fs::write(site.path(0, "source"), [b's'; BYTES]).unwrap();
    for (reader, flags) in [
        (0, libc::O_DIRECT),
        (0, libc::O_APPEND),
        (1, libc::O_DIRECT),
    ] {
        let table = Table::new(site, reader);
        let source = open_to_update(site.path(reader, "source"), flags);
        together::<2, _>(|side, goes_on| {
            let file = open_to_update(site.path(side, "table"), 0);
            let (mut memory, mut rounds) = (Memory::new(Some(&file), BYTES), 0);
            while goes_on(rounds >= 20) {
                rounds += 1;
                if side != reader {
                    file.write_all_at(b"-", BYTES as u64).unwrap();
                } else if let Err(error) = source.read_at(memory.bytes(), 0) {
                    assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
                }
            }
        });
        table.assert_no_error();
    }
}

#[test]
fn a_lost_read_into_a_mapping_fails_sync_and_close() {
    let Some(stage) = Stage::small() else { return };
    let mounts = [
        stage.mount("one", &[]),
        stage.mount("other", &["--async-direct-io"]),
    ];
    let log = mounts[0].log();
    let refusal = log.lines().find(|it| it.contains("lost without an error"));
    if has("bpf", refusal.map_or(Ok(()), Err)) {
        check_lost_reads(&stage, &mounts);
    }
    stage.finish(mounts);
}
