//! Tests calls that begin at a file's former EOF, after another node has extended the file. An ordinary call must
//! succeed at once, although it looks like an append or a rollback that is based on a stale size.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;

use crate::caller::Caller;
use crate::page::PAGE_BYTES;
use crate::python::Python;
use crate::stage::{Mounted, Stage, has_root, open_to_update};

/// `submit` writes a page of `x` with Linux AIO, and returns the result.
const PROGRAM: &str = "
def submit(fd, offset, flags):
    setup, submit, get, destroy = {'x86_64': (206, 209, 208, 207), 'aarch64': (0, 2, 4, 1)}[os.uname().machine]
    context, page, event = ctypes.c_ulong(), mmap.mmap(-1, 4096), ctypes.create_string_buffer(32)
    page[:], one = b'x' * 4096, ctypes.c_long(1)
    at = ctypes.addressof(ctypes.c_char.from_buffer(page))
    block = ctypes.create_string_buffer(struct.pack('QIIHhIQQq16x', 0, 0, flags, 1, 0, fd, at, 4096, offset))
    checked(libc.syscall(setup, 1, ctypes.byref(context)))
    checked(libc.syscall(submit, context, one, ctypes.byref(ctypes.c_void_p(ctypes.addressof(block)))))
    checked(libc.syscall(get, context, one, one, event, None))
    libc.syscall(destroy, context)
    return struct.unpack('QQqq', event.raw)[2]
";

const END: u64 = PAGE_BYTES as u64;

/// Runs `check` with daemons in the programs' PID namespace, and with daemons in their own.
fn on_mounts(check: impl Fn(&Stage, &[Mounted; 2])) {
    for pair in [Stage::pair, Stage::unseeing_pair] {
        let Some(stage) = Stage::small().filter(|_| has_root("a PID namespace needs root")) else {
            return;
        };
        let mounts = pair(&stage, &[]);
        check(&stage, &mounts);
        stage.finish(mounts);
    }
}

/// Returns what `open` returns on the first mount, for a file of one page to which the other mount then adds a page.
fn extended<T>([one, other]: &[Mounted; 2], open: impl FnOnce() -> T) -> T {
    fs::write(one.path("file"), [b'a'; PAGE_BYTES]).unwrap();
    let opened = open();
    let appender = File::options().append(true).open(other.path("file"));
    appender.unwrap().write_all(&[b'b'; PAGE_BYTES]).unwrap();
    opened
}

fn open(mount: &Mounted, flags: i32) -> File {
    open_to_update(mount.path("file"), flags)
}

/// Returns the first byte of each page.
fn pages(mount: &Mounted) -> String {
    let bytes = fs::read(mount.path("file")).unwrap();
    bytes
        .chunks(PAGE_BYTES)
        .map(|it| char::from(it[0]))
        .collect()
}

#[test]
fn pwrite_ftruncate_and_aio_succeed_at_a_stale_size() {
    on_mounts(|stage, mounts| {
        let ([one, other], path) = (mounts, mounts[0].path("file"));
        extended(mounts, || open(one, 0))
            .write_at(b"x", END)
            .unwrap();
        assert_eq!(pages(other), "ax");
        rustix::fs::ftruncate(extended(mounts, || open(one, 0)), END).unwrap();
        assert_eq!(pages(other), "a");
        let Some(mut python) = Python::start(stage) else {
            return;
        };
        python.run(PROGRAM);
        for flags in [0, libc::O_DIRECT] {
            let open = format!("os.open({path:?}, os.O_WRONLY | {flags})");
            let fd = extended(mounts, || python.ask(&open));
            assert_eq!(python.ask(&format!("submit({fd}, {END}, 0)")), "4096");
            assert_eq!(pages(other), "ax");

            let fd = extended(mounts, || python.ask(&open));
            let append = format!("submit({fd}, 0, os.RWF_APPEND)");
            assert_eq!(python.ask(&append), (-libc::EINTR).to_string());
            assert_eq!(python.ask(&append), "4096");
            assert_eq!(pages(other), "abx");
        }
    });
}

#[test]
fn every_write_succeeds_once_the_program_has_seen_the_new_size() {
    let looks: [fn(&File); 2] = [
        |file| assert_eq!(file.metadata().unwrap().len(), 2 * END),
        |file| file.read_exact_at(&mut [0], END).unwrap(),
    ];
    on_mounts(|_, mounts| {
        for (look, caller) in looks
            .iter()
            .flat_map(|look| Caller::available().iter().map(move |it| (look, it)))
        {
            let file = extended(mounts, || open(&mounts[0], 0));
            look(&file);
            assert_eq!(caller.write_at(&file, b"x", END).unwrap(), 1, "{caller:?}");
            assert_eq!(pages(&mounts[1]), "ax");
        }
    });
}
