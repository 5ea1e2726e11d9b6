# shellcheck shell=bash
# Installs what the system tests use, and exports GLOCKWORK_REQUIRE with all that this machine can do: a test that
# lacks one of those fails instead of being skipped. Root sources it on Debian, in the repository's top folder.

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

step() { printf '\n== %s (at %d s)\n' "$*" "$SECONDS"; }

# Notes the packages from $2 on for `install_wanted`, unless the program $1 is there.
wanted=()
want() { command -v "$1" >/dev/null || wanted+=("${@:2}"); }

# Installs those packages in one run of apt, which saves minutes. If one of them cannot be had, it installs the others.
install_wanted() {
    local package install=(env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends)
    if ((${#wanted[@]})) && command -v apt-get >/dev/null; then
        step "${wanted[*]}"
        apt-get update -qq || true
        "${install[@]}" "${wanted[@]}" || for package in "${wanted[@]}"; do
            "${install[@]}" "$package" || echo "$package cannot be installed: the tests that need it will say so" >&2
        done
    fi
    wanted=()
}

# Unpacks Debian 12's Linux 6.1 into the file $1, and some of its modules beside it. Installing it would change how
# this machine boots.
fetch_old_kernel() (
    download=$(mktemp -d)
    trap 'rm -rf "$download"' EXIT
    cd "$download" && apt-get update -qq &&
        package=$(apt-cache search --names-only '^linux-image-6\.1\.0-[0-9]+-cloud-amd64$' | cut -d' ' -f1 | sort -V | tail -n 1) &&
        apt-get download -qq "$package" &&
        dpkg-deb --fsys-tarfile ./*.deb | tar -xO --wildcards './boot/vmlinuz-*' >kernel &&
        mkdir -p "$1.modules" && dpkg-deb --fsys-tarfile ./*.deb |
        tar -x -C "$1.modules" --transform 's|.*/||' --wildcards '*/dm-mod.ko' '*/fuse.ko' '*/watchdog.ko' '*/softdog.ko' \
            '*/virtio.ko' '*/virtio_ring.ko' '*/virtio_pci*.ko' '*/virtio_blk.ko' '*/sunrpc.ko' '*/auth_rpcgss.ko' \
            '*/grace.ko' '*/lockd.ko' '*/nfs_acl.ko' '*/nfsd.ko' '*/netfs.ko' '*/fscache.ko' '*/nfs.ko' \
            '*/loop.ko' '*/dns_resolver.ko' '*/nfsv4.ko' &&
        install -D -m 644 kernel "$1"
)

command -v cargo-nextest >/dev/null || cargo install --locked cargo-nextest

# gfs2's own tools check the volumes that ours write.
want glocktop gfs2-utils
# A browser tests the lock server's page.
want chromium chromium
# Makes system calls fail and hang.
want strace strace
# Knows the groups of system calls that the units name.
want systemd-analyze systemd
# Makes the key in the manual's example.
want openssl openssl
want pgrep procps
# The benchmark has a client for it.
want redis-server redis-server
# One of these agents fences a node.
want fence_dummy fence-agents
# Builds the packages.
want dh debhelper
# A real Prometheus checks that alerts fire.
want prometheus prometheus
want curl curl
# Third-party programs run on mounts.
want fusermount3 fuse3
want fio fio
want sqlite3 sqlite3
want git git
compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || wanted+=(postgresql)
want setfacl acl
want setfattr attr
/usr/bin/python3 -c 'import lmdb' 2>/dev/null || wanted+=(python3-lmdb)
want pjdfstest libacl1-dev
# Link-local addresses are tried in a network namespace.
want ip iproute2
# A firewall drops connections with tiny segments.
want nft nftables
# Nodes run on the oldest kernel that we promise, in an emulated machine.
if [ "$(uname -m)" = x86_64 ]; then
    want qemu-system-x86_64 qemu-system-x86
    want busybox busybox
    want mkfs.ext4 e2fsprogs
fi
# C programs and lvmlockd run on our libdlm; Python and Go programs use the agent's stream.
[ -f /usr/include/libdlm.h ] || wanted+=(libdlm-dev)
want lvmlockd lvm2 lvm2-lockd
want protoc-gen-go-grpc golang-go protobuf-compiler protoc-gen-go protoc-gen-go-grpc golang-google-grpc-dev \
    golang-github-golang-protobuf-1-5-dev golang-google-protobuf-dev golang-golang-x-sys-dev
python3 -c 'import ensurepip' 2>/dev/null || wanted+=(python3-venv)
install_wanted
command -v pjdfstest >/dev/null || cargo install --locked --debug pjdfstest@0.2.2

required=uffd,gfs2-utils,strace,systemd,openssl,redis-server,fence-agents,debhelper
required=$required,fuse,fio,sqlite3,postgresql,git,acl,pjdfstest,python3,lmdb,libdlm-dev,python,go
# Tests simulate a full disk by mounting a small one. If mounting is not allowed, they report that they are skipped.
small=$(mktemp -d)
if mount -t tmpfs -o size=1m small "$small" 2>/dev/null; then
    umount "$small"
    required=$required,mount
fi
rmdir "$small"
# A daemon gets a cgroup with little memory.
if [ -w /sys/fs/cgroup/memory/tasks ] ||
    { [ -w /sys/fs/cgroup/cgroup.procs ] && grep -qsw memory /sys/fs/cgroup/cgroup.subtree_control; }; then
    required=$required,cgroup
fi
if command -v chromium >/dev/null; then
    required=$required,chromium
fi
if command -v prometheus >/dev/null && command -v promtool >/dev/null; then
    required=$required,prometheus
fi
if grep -qw overlay /proc/filesystems; then
    required=$required,overlay
fi
if [ -u "$(command -v fusermount3)" ]; then
    required=$required,fusermount
fi
if fio --name=probe --ioengine=io_uring --filename=/dev/zero --size=4k >/dev/null 2>&1; then
    required=$required,io_uring
fi
if unshare -n true 2>/dev/null; then
    required=$required,netns
fi
# A loop device is another path to a mounted volume.
if [ -w "$(losetup --find 2>/dev/null)" ]; then
    required=$required,loop
fi
if [ "$(uname -m)" = x86_64 ]; then
    export GLOCKWORK_OLD_KERNEL="${GLOCKWORK_OLD_KERNEL:-$target/vmlinuz-6.1}"
    [[ -f $GLOCKWORK_OLD_KERNEL && -f $GLOCKWORK_OLD_KERNEL.modules/loop.ko ]] || fetch_old_kernel "$GLOCKWORK_OLD_KERNEL" ||
        echo "Linux 6.1 cannot be downloaded: set GLOCKWORK_OLD_KERNEL to its vmlinuz" >&2
    required=$required,old-kernel,old-modules
fi
step "the Python package"
python=$target/python
rm -rf "$python"
python3 -m venv "$python"
cp -rL client/python "$python/package"
"$python/bin/pip" wheel --quiet --no-deps --wheel-dir "$python" "$python/package"
"$python/bin/pip" install --quiet "$(echo "$python"/glockwork-*.whl)[grpc]" pytest gevent eventlet
export GLOCKWORK_PYTHON=$python/bin/python
if [[ $required = *,loop* && $required = *,mount* ]]; then
    required=$required,lvmlockd,root
fi
# If there is a container engine, tests start a cluster in containers and inject faults.
if docker info >/dev/null 2>&1; then
    required=$required,docker
    # Debian 12 lacks the program with which the tutorial reads the lock graph.
    export PATH=$PATH:$target/grpcurl/bin
    if command -v grpcurl >/dev/null || micromamba create -q -y -p "$target/grpcurl" -c conda-forge --no-deps grpcurl; then
        required=$required,grpcurl
    fi
fi
export GLOCKWORK_REQUIRE=$required
