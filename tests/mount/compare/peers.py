"""The systems to compare: how each is started, mounted twice, and stopped."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
from pathlib import Path

from options import Options
from processes import expect, run, wait_for

# GlusterFS and MooseFS refuse 127.0.0.1 for a server, so the namespace's loopback also gets this address.
ADDRESS = "192.0.2.1"
HOST = "compare"

# The titles of the columns that compare Glockwork with the best of some peers.
BEST, BEST_STRICT = "best peer", "best strict peer"


class Peer:
    promise: str
    packages: dict[str, str] = {}
    is_shared = True
    rivalry: str | None = None

    def __init__(self, name: str, options: Options) -> None:
        self.name, self.options, self.home = name, options, options.work / name
        self.a, self.b, self.store = self.home / "a", self.home / "b", self.home / "store"
        self.daemons: list[subprocess.Popen[bytes]] = []
        self.mounts: list[tuple[Path, subprocess.Popen[bytes]]] = []
        self.is_hung = False
        for directory in self.a, self.b, self.store:
            directory.mkdir(parents=True)

    def start(self) -> str:
        """Brings up the servers and the mounts, and returns the version for the report."""
        raise NotImplementedError

    def spawn(self, *command: str | Path) -> subprocess.Popen[bytes]:
        with open(self.home / "log", "ab") as log:
            self.daemons.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                                 cwd=self.home, start_new_session=True))
        return self.daemons[-1]

    def mount(self, directory: Path, *command: str | Path) -> None:
        daemon = self.spawn(*command)
        self.mounts.append((directory, daemon))
        wait_for(lambda: daemon.poll() is not None or directory.is_mount(), "mount")
        expect(daemon.poll() is None, f"{command[0]} did not mount: {(self.home / 'log').read_text()[-500:]}")

    def image(self) -> Path:
        """Makes a file that stands for a device. A device has no holes, so it gets none."""
        options = self.options
        mib = int(options.mib * 1.1 + 600 + options.files / 32 + 150 * options.rounds * options.seconds)
        run("dd", "if=/dev/zero", f"of={self.store}/image", "bs=1M", f"count={mib}", "oflag=direct")
        return self.store / "image"

    def evict(self, name: str) -> None:
        """Drops the data of the directory `name` from the cache of the filesystem that the servers use."""
        run("sync", "-f", self.store)
        mirror = self.store / name
        for directory, _, names in os.walk(mirror if mirror.exists() else self.store):
            for name in names:
                path = os.path.join(directory, name)
                with contextlib.suppress(OSError):
                    if os.path.isfile(path) and not os.path.islink(path):
                        uncache(path)

    def counters(self) -> dict[str, float]:
        return {}

    def abort(self) -> None:
        """Ends all calls that wait on the mounts."""
        self.is_hung = True
        for directory, _ in self.mounts:
            subprocess.run(["umount", "-cflq", directory])

    def stop(self) -> None:
        for directory, daemon in self.mounts:
            subprocess.run(["umount", "-cflq" if self.is_hung else "-clq", directory])
            with contextlib.suppress(subprocess.TimeoutExpired):
                daemon.wait(15)
        for daemon in reversed(self.daemons):
            daemon.kill()
        # On a disk that is mounted with `discard`, each removal waits for the device.
        subprocess.run("find . -xdev -type f -print0 | xargs -0r -P 16 -n 100 rm -f", shell=True, cwd=self.store)


class Native(Peer):
    promise = "the filesystem under --dir, with A and B the same directory; not shared"
    is_shared = False

    def start(self) -> str:
        self.a = self.b = self.store
        kind, flags = run("findmnt", "-nfo", "FSTYPE,OPTIONS", "-T", self.store).decode().split()
        discards = "discard" in flags.split(",")
        return kind + (", with discard, which slows rm here and in the servers" if discards else "")


class Fuse2fs(Peer):
    promise = "ext4 in a FUSE daemon, with A and B the same mount; not shared, no journal"
    packages = {"fuse2fs": "fuse2fs", "mkfs.ext4": "e2fsprogs"}
    is_shared = False

    def start(self) -> str:
        image = self.image()
        run("mkfs.ext4", "-qF", "-E", "nodiscard", "-i", "8192", "-O", "^has_journal", image)
        self.b = self.a
        self.mount(self.a, "fuse2fs", image, self.a, "-f")
        return version("fuse2fs")


class Glockwork(Peer):
    promise = "B sees a call's effect when it returns; fsync reaches the device; O_DIRECT reads are cached"
    port, delay, more_options = 25100, 0.0, ""
    # For each host: its address, and the words that make a command run there.
    addresses: list[str]
    on_host: list[list[str]]

    def program(self, name: str) -> str:
        return name

    def start_hosts(self) -> str:
        """Starts a lock server in each of --hosts network namespaces, and returns their endpoints."""
        subnet, switch = f"10.77.{self.port % 256}", f"switch{self.port}"
        run("sh", "-ec", f"ip link add {switch} up type bridge; ip address add {subnet}.254/24 dev {switch}")
        numbers = range(1, self.options.hosts + 1)
        self.addresses = [f"{subnet}.{number}" for number in numbers]
        peers = [f"--peer={number}={subnet}.{number}:7170" for number in numbers]
        self.on_host = []
        for number, address in zip(numbers, self.addresses):
            pid = self.spawn("unshare", "--net", "sleep", "infinity").pid
            namespace, port = f"/proc/{pid}/ns/net", f"port{self.port}-{number}"
            wait_for(lambda: not os.path.samefile(namespace, "/proc/self/ns/net"), "namespace")  # noqa: B023
            run("ip", "link", "add", port, "master", switch, "up", "type", "veth", "peer", "eth0", "netns", str(pid))
            self.on_host.append(["nsenter", f"--net={namespace}"])
            run(*self.on_host[-1], "sh", "-ec",
                f"ip link set lo up; ip address add {address}/24 dev eth0; ip link set eth0 up")
            # With the default lease, a benchmark that saturates the CPUs would cause failovers.
            self.spawn(*self.on_host[-1], self.program("dlm-server"), "--id", str(number), *peers,
                       "--listen", f"{address}:7170", "--data", f"server{number}", "--insecure",
                       "--server-lease-ms", "2000", "--log", "error")
        for address in self.addresses:
            wait_for(lambda: listens(7170, address), "lock server")  # noqa: B023
        return ",".join(f"{address}:7170" for address in self.addresses)

    def start_server(self) -> str:
        """Starts a single lock server, and returns its endpoint."""
        self.addresses, self.on_host = ["127.0.0.1"] * 2, [[], []]
        server = endpoint = f"127.0.0.1:{self.port}"
        if self.delay:
            endpoint = f"127.0.0.1:{self.port + 1}"
            self.spawn(sys.executable, Path(__file__).resolve().with_name("run.py"), "--proxy",
                       *map(str, [self.port + 1, self.port, self.delay]))
            wait_for(lambda: listens(self.port + 1), "proxy")
        self.spawn(self.program("dlm-server"), "--listen", server, "--advertise", endpoint, "--log", "error")
        wait_for(lambda: listens(self.port), "lock server")
        return endpoint

    def start(self) -> str:
        endpoint = self.start_hosts() if self.options.hosts > 1 else self.start_server()
        image = self.image()
        # The journals have the size that a large volume would get.
        run(self.program("fs-node"), "mkfs", "-q", "-K", "-j", "2", "-J", "128", image)
        for number, directory in enumerate([self.a, self.b]):
            self.mount(directory, *self.on_host[number], self.program("fs-node"), "mount", "--foreground",
                       "--wait", "10", "--name", directory.name, "--endpoints", endpoint,
                       "--listen", f"127.0.0.1:{self.port + 2 + number}",
                       "--http-listen", f"{self.addresses[number]}:{self.port + 4 + number}",
                       "-o", self.options.mount_options + self.more_options, image, directory)
        return run(self.program("fs-node"), "--version").decode().strip()

    def counters(self) -> dict[str, float]:
        found = {}
        for number, side in enumerate("AB"):
            with socket.create_connection((self.addresses[number], self.port + 4 + number), 10) as link:
                link.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
                for line in link.makefile():
                    if line.startswith("glockwork_node_") and "_total" in line:
                        name, value = line.removeprefix("glockwork_node_").replace("_total", "").split()
                        found[f"{side} " + name.replace('{kind="', ".").replace('"}', "")] = float(value)
        return found


class GlockworkFar(Glockwork):
    promise = "the same, with a proxy that adds --delay-ms to each round trip to the lock server"
    port = 25110

    def start(self) -> str:
        self.delay = self.options.delay_ms / 1000
        return f"{super().start()}, {self.options.delay_ms} ms away"


class GlockworkDirect(Glockwork):
    promise = "the same with --async-direct-io, so O_DIRECT reads are not cached"
    port, more_options = 25120, ",async-direct-io"


class Before(Glockwork):
    promise = "Glockwork, with the programs in --before"
    port = 25130

    def program(self, name: str) -> str:
        assert self.options.before, "the command line requires it for this peer"
        return str(self.options.before / name)


class BeforeFar(Before, GlockworkFar):
    promise = "the same, as far from its lock server as glockwork-far"
    port = 25140


class BeforeDirect(Before, GlockworkDirect):
    promise = "the same with --async-direct-io"
    port = 25150


class Gluster(Peer):
    promise = ("one brick; clients cache attributes and data for 1 s, and buffer writes, also O_DIRECT; "
               "fsync reaches the device")
    packages = {"glusterd": "glusterfs-server", "glusterfs": "glusterfs-client", "gluster": "glusterfs-cli"}
    rivalry = BEST
    volume = "data"
    features_off: list[str] = []
    mount_flags: list[str] = []

    def start_glusterd(self) -> None:
        # These paths are compiled in. The mounts exist only in the namespace.
        for path in "/var/lib/glusterd", "/var/log/glusterfs":
            run("mount", "-t", "tmpfs", "none", path)
        self.spawn("glusterd", "--no-daemon", "--xlator-option", "management.base-port=25200",
                   "--xlator-option", "management.max-port=25299")
        wait_for(lambda: subprocess.run(["gluster", "volume", "list"], capture_output=True).returncode == 0, "glusterd")

    def start(self) -> str:
        # One glusterd serves the volumes of all variants.
        if not os.path.ismount("/var/lib/glusterd"):
            self.start_glusterd()
        manage = "gluster", "--mode=script", "volume"
        run(*manage, "create", self.volume, f"{HOST}:{self.store}", "force")
        for feature in self.features_off:
            run(*manage, "set", self.volume, f"performance.{feature}", "off")
        run(*manage, "start", self.volume)
        for directory in self.a, self.b:
            self.mount(directory, "glusterfs", "--no-daemon", f"--volfile-server={HOST}",
                       f"--volfile-id={self.volume}", *self.mount_flags, directory)
        return version("glusterfs-server")


class GlusterStrict(Gluster):
    promise = "one brick; clients cache no attributes or names, and buffer no writes; fsync reaches the device"
    rivalry, volume = BEST_STRICT, "strict"
    features_off = ["open-behind", "quick-read", "stat-prefetch", "write-behind"]
    mount_flags = ["--entry-timeout=0", "--attribute-timeout=0"]


class Moose(Peer):
    promise = ("one copy; clients cache attributes and listings for 1 s, and buffer writes; "
               "fsync does NOT reach the device; rm moves to a trash")
    packages = {"mfsmaster": "moosefs-master", "mfschunkserver": "moosefs-chunkserver", "mfsmount": "moosefs-client"}
    rivalry = BEST
    # The master listens on this port and on the two below it, and the chunk server on the next.
    port, more_options = 25321, ""

    def start(self) -> str:
        def server(program: str, **settings: str | int | Path) -> None:
            data = self.home / program
            data.mkdir()
            (data / "metadata.mfs").write_text("MFSM NEW")
            # By default its daemons take nice -19, which the others do not get.
            settings.update(WORKING_USER="root", WORKING_GROUP="root", NICE_LEVEL=0, DISABLE_OOM_KILLER=0,
                            DATA_PATH=data)
            (data / "cfg").write_text("".join(f"{key} = {value}\n" for key, value in settings.items()))
            self.spawn(program, "-f", "-n", "-c", data / "cfg", "start")

        (self.home / "exports").write_text("* / rw,alldirs,admin,maproot=0:0\n")
        (self.home / "disks").write_text(f"{self.store}\n")
        (self.home / "empty").touch()
        server("mfsmaster", EXPORTS_FILENAME=self.home / "exports", TOPOLOGY_FILENAME=self.home / "empty",
               MATOML_LISTEN_PORT=self.port - 2, MATOCS_LISTEN_PORT=self.port - 1, MATOCL_LISTEN_PORT=self.port)
        wait_for(lambda: listens(self.port), "mfsmaster")
        server("mfschunkserver", HDD_CONF_FILENAME=self.home / "disks", MASTER_HOST=ADDRESS,
               MASTER_PORT=self.port - 1, CSSERV_LISTEN_PORT=self.port + 1)
        for directory in self.a, self.b:
            self.mount(directory, "mfsmount", "-f", "-c", self.home / "empty", "-H", ADDRESS, "-P", str(self.port),
                       "-o", "mfsnice=0,mfsallowoomkiller" + self.more_options, directory)
        wait_for(lambda: os.statvfs(self.a).f_blocks, "chunk server")
        run("mfssetgoal", "1", self.a)
        return version("moosefs-master")


class MooseStrict(Moose):
    promise = ("one copy; clients cache no attributes, names or data, but buffer writes; "
               "fsync does NOT reach the device; rm moves to a trash")
    rivalry, port = BEST_STRICT, 25331
    more_options = ",mfscachemode=NO,mfsattrcacheto=0,mfsdirentrycacheto=0,mfsxattrcacheto=0"


PEERS: dict[str, type[Peer]] = {
    "ext4": Native, "glockwork": Glockwork, "glusterfs": Gluster, "moosefs": Moose, "fuse2fs": Fuse2fs,
    "glockwork-far": GlockworkFar, "glockwork-direct": GlockworkDirect, "before": Before, "before-far": BeforeFar,
    "before-direct": BeforeDirect, "glusterfs-strict": GlusterStrict, "moosefs-strict": MooseStrict,
}


def version(package: str) -> str:
    found = subprocess.run(["dpkg-query", "-Wf", "${Version}", package], capture_output=True, text=True)
    return found.stdout or "unknown version"


def uncache(path: str | Path) -> None:
    file = os.open(path, os.O_RDONLY)
    os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
    os.close(file)


def listens(port: int, host: str = "127.0.0.1") -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0
