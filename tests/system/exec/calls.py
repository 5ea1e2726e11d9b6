"""Makes the calls that `fs-node exec` serves on the volume and in a local directory, and compares the results. Then it
checks that other calls fail."""

import fcntl
import mmap
import os
import sys
from collections.abc import Callable, Iterator


def errno(call: Callable[[], object]) -> int | None:
    try:
        call()
    except OSError as error:
        return error.errno
    return None


def served(top: str) -> Iterator[object]:
    os.mkdir(f"{top}/d")
    path = f"{top}/d/file"
    yield errno(lambda: os.stat(path))
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o666)
    yield errno(lambda: os.open(path, os.O_CREAT | os.O_EXCL)), errno(lambda: os.rmdir(f"{top}/d"))
    yield os.writev(fd, [b"one", b"two"]), os.pwrite(fd, b"far", 9000), os.lseek(fd, 0, os.SEEK_CUR)
    copy = os.dup(fd)
    os.close(fd)
    yield os.lseek(copy, -5, os.SEEK_END), os.read(copy, 99), os.read(copy, 99)
    yield errno(lambda: os.pread(copy, 1, -1)), errno(lambda: os.lseek(copy, -1, os.SEEK_SET))
    log = os.open(path, os.O_WRONLY | os.O_APPEND)
    yield os.write(log, b"end"), errno(lambda: os.read(log, 1)), errno(lambda: mmap.mmap(log, 4096))
    os.posix_fallocate(copy, 0, 20000)
    yield os.stat(path).st_size, os.fstat(copy).st_mode
    with mmap.mmap(copy, 8192) as shared, mmap.mmap(copy, 4096, mmap.MAP_PRIVATE) as private:
        shared[:3], private[3:6] = b"ONE", b"TWO"
        shared.flush()
        yield os.pwritev(copy, [private], 12000), os.preadv(copy, [shared], 9000), shared[:]
    os.unlink(path)
    os.ftruncate(copy, 12004)
    os.fsync(copy)
    yield os.pread(copy, 99999, 0), os.fstat(copy).st_nlink, os.access(path, os.F_OK)


def check_refusals(path: str) -> None:
    fd = os.open(path, os.O_RDWR | os.O_CREAT)
    os.write(fd, b"kept" * 1024)
    shared = mmap.mmap(fd, 4096)
    calls: list[Callable[[], object]] = [
        lambda: fcntl.flock(fd, fcntl.LOCK_EX),
        lambda: fcntl.lockf(fd, fcntl.LOCK_EX),
        lambda: os.sendfile(1, fd, 0, 4),
        lambda: os.copy_file_range(fd, fd, 4, 0, 8),
        lambda: os.open(f"/proc/self/fd/{fd}", os.O_RDONLY),
        lambda: os.fchmod(fd, 0),
        lambda: os.fstatvfs(fd),
        lambda: os.rename(path, path + "2"),
        lambda: os.listdir(os.path.dirname(path)),
        lambda: shared.madvise(mmap.MADV_REMOVE),
        lambda: shared.resize(4096),
    ]
    assert all(map(errno, calls)), [errno(call) for call in calls]
    for child in (lambda: os.write(fd, b"lost"), lambda: os.open(path, os.O_TRUNC), lambda: shared.write(b"lost")):
        if os.fork() == 0:
            os._exit(errno(child) or 0)
        assert os.wait()[1] != 0
    assert os.pread(fd, 9999, 0) == b"kept" * 1024


for number, (ours, local) in enumerate(zip(served("/glockwork"), served(sys.argv[1]), strict=True)):
    assert ours == local, (number, ours, local)
check_refusals("/glockwork/refused")
