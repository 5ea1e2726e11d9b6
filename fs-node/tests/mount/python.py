"""Evaluates each line of its input, and prints the value or the error's name. See python.rs."""

import ctypes
import errno
import fcntl
import mmap
import os
import resource
import struct
import sys

libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_void_p
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))

# More than any file of the tests has.
ROOM = 1 << 16


def checked(result):
    if result == -1:
        raise OSError(ctypes.get_errno(), "")
    return result


def text(data):
    return data.replace(b"\0", b"0").decode()


class Open:
    """An open file, and a shared mapping with room to grow, which Python's own module refuses."""

    def __init__(self, path, writes, flags=0):
        self.path, self.fd = path, os.open(path, flags | (os.O_RDWR if writes else os.O_RDONLY))
        rights = mmap.PROT_READ | writes * mmap.PROT_WRITE
        self.at = libc.mmap(None, ctypes.c_size_t(ROOM), rights, mmap.MAP_SHARED, self.fd, ctypes.c_long(0))

    def close(self):
        checked(libc.munmap(ctypes.c_void_p(self.at), ctypes.c_size_t(ROOM)))
        os.close(self.fd)

    def read(self, count):
        return text(os.pread(self.fd, count, 0))

    def readv(self):
        pieces = [bytearray(7), bytearray(ROOM)]
        count = os.preadv(self.fd, pieces, 0)
        return text(b"".join(pieces)[:count])

    def memory(self, count):
        return (ctypes.c_char * count).from_address(self.at)

    def fstat(self):
        return os.fstat(self.fd).st_size

    def flock(self):
        fcntl.flock(self.fd, fcntl.LOCK_SH)

    def lockf(self):
        fcntl.lockf(self.fd, fcntl.LOCK_SH)

    def append(self, data):
        return os.pwritev(self.fd, [data], 0, os.RWF_APPEND)

    def sendfile(self):
        return piped(lambda pipe: os.sendfile(pipe, self.fd, 0, ROOM))

    def splice(self):
        return piped(lambda pipe: os.splice(self.fd, pipe, ROOM, offset_src=0))

    def copy_file_range(self):
        with open(self.path + ".copy", "w+b") as copy:
            os.copy_file_range(self.fd, copy.fileno(), ROOM, 0, 0)
            return text(copy.read())

    def load(self, offset):
        return apart(lambda: ctypes.string_at(self.at + offset, 1)[0])

    def store(self, offset):
        def run():
            ctypes.memset(self.at + offset, ord("S"), 1)
            checked(libc.msync(ctypes.c_void_p(self.at), ctypes.c_size_t(ROOM), 4))  # MS_SYNC
            return ord("S")

        return apart(run)


def piped(send):
    out, into = os.pipe()
    with open(out, "rb") as reader:
        with open(into, "wb"):
            send(into)
        return text(reader.read())


def apart(access):
    """Runs an access in a child, which SIGBUS may kill, and returns its byte."""
    child = os.fork()
    if child == 0:
        try:
            os._exit(access())
        finally:
            os._exit(ord("!"))
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    return text(bytes([status])) if status >= 0 else f"signal {-status}"


def handle_of(path):
    handle = ctypes.create_string_buffer(struct.pack("I", 128), 8 + 128)
    checked(libc.name_to_handle_at(-100, path.encode(), handle, ctypes.byref(ctypes.c_int()), 0))  # AT_FDCWD
    return handle.raw


def with_number(handle, number):
    """Returns the handle with another node ID, which FUSE stores as two words, the high one first."""
    return handle[:8] + struct.pack("II", number >> 32, number & 0xFFFFFFFF) + handle[16:]


def by_handle(mount, handle, use):
    top = os.open(mount, os.O_RDONLY)
    try:
        fd = checked(libc.open_by_handle_at(top, handle, os.O_RDONLY))
    finally:
        os.close(top)
    try:
        return use(fd)
    finally:
        os.close(fd)


for line in sys.stdin:
    try:
        print(eval(line), flush=True)
    except OSError as error:
        print(errno.errorcode[error.errno], flush=True)
