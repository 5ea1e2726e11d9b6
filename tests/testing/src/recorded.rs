//! Unpacks the gfs2 images in `tests/data/kernel-gfs2`, which Linux's gfs2 wrote. Tests compare our code with them.

use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The volumes that were cleanly unmounted.
pub const CLEAN: [&str; 4] = ["c1024_1802", "c2048_1801_j2", "c4096_1802", "c512_1801"];

/// The volumes whose journals are dirty.
pub const DIRTY: [&str; 14] = [
    "d_2node_4096_1802",
    "d_churn_4096_1802",
    "d_churn_512_1801_wb",
    "d_delfrag_512_1802",
    "d_fsync_2048_1802",
    "d_jdata_4096_1802",
    "d_jdata_512_1802_j2",
    "d_orphan_4096_1802",
    "d_quota_4096_1802",
    "d_replaycut_4096_1802",
    "d_tiny_4096_1802",
    "d_torn_2048_1802",
    "d_trunc_1024_1802",
    "d_wrap_1024_1801",
];

/// The base-2 logarithm of the zstd window that the volumes were compressed with.
const WINDOW_LOG: u32 = 27;

/// The size of one write to a file. Pieces that are all zeros are skipped.
const PIECE: usize = 64 << 10;

fn path(volume: &str, file: &str) -> PathBuf {
    let images = crate::repository("tests/data/kernel-gfs2/images");
    images.join(volume).join(file)
}

fn unpack(packed: &[u8], reference: &[u8]) -> Vec<u8> {
    let decoder = zstd::Decoder::with_ref_prefix(packed, reference);
    let mut decoder = decoder.expect("a decoder");
    decoder.window_log_max(WINDOW_LOG).expect("a window");
    let mut bytes = Vec::new();
    decoder.read_to_end(&mut bytes).expect("a whole frame");
    bytes
}

fn read(volume: &str, file: &str) -> Vec<u8> {
    let path = path(volume, file);
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the contents of any file that zstd has compressed.
pub fn unpack_file(path: &Path) -> Vec<u8> {
    unpack(&std::fs::read(path).expect("a compressed file"), &[])
}

/// Returns the volume as it was recorded.
pub fn image(volume: &str) -> Vec<u8> {
    unpack(&read(volume, "image.zst"), &[])
}

/// Returns the whole volume after the kernel mounted and unmounted it. `image` is the volume before that.
pub fn replayed(volume: &str, image: &[u8]) -> Vec<u8> {
    unpack(&read(volume, "replayed.patch.zst"), image)
}

/// Returns the volume's contents as the kernel showed them.
pub fn expected(volume: &str) -> serde_json::Value {
    serde_json::from_str(&expected_text(volume)).expect("JSON")
}

/// Returns the same JSON as the recorded text, with one entry per line.
pub fn expected_text(volume: &str) -> String {
    let json = unpack(&read(volume, "expected.json.zst"), &[]);
    String::from_utf8(json).expect("a text")
}

/// Creates a directory for volumes. Uses memory if there is room, because a replay often waits for the disk.
pub fn directory() -> tempfile::TempDir {
    const ROOM: u64 = 512 << 20;
    let memory = rustix::fs::statvfs("/dev/shm");
    let has_room = memory.is_ok_and(|memory| memory.f_bavail * memory.f_frsize >= ROOM);
    let directory = match has_room {
        true => tempfile::tempdir_in("/dev/shm"),
        false => tempfile::tempdir(),
    };
    directory.expect("a directory")
}

/// Writes a volume to a sparse file.
pub fn write(image: &[u8], path: &Path) {
    let file = std::fs::File::create(path).expect("a file");
    file.set_len(image.len() as u64).expect("its size");
    let zeros = vec![0; PIECE];
    for (nth, piece) in image.chunks(PIECE).enumerate() {
        if *piece != zeros[..piece.len()] {
            let offset = (nth * PIECE) as u64;
            file.write_all_at(piece, offset).expect("a piece");
        }
    }
}
