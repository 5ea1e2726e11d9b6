//! Adds NFS traffic to the coherence checker for two mounts: the kernel's NFS server exports one mount, and an NFS
//! client uses a file that the other mount changes. It changes global settings, so use a virtual machine.
//!
//! The server is an unusual FUSE caller: its kernel threads hold an inode's lock while they ask for its permissions.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::{self, JoinHandle, sleep};
use std::time::Duration;

use crate::stage::{Mounted, Stage, open_to_write};

/// The kernel modules for NFS, in loading order. A kernel may lack some, or have them built in.
pub(super) const MODULES: [&str; 11] = [
    "sunrpc",
    "auth_rpcgss",
    "grace",
    "lockd",
    "nfs_acl",
    "nfsd",
    "netfs",
    "fscache",
    "nfs",
    "dns_resolver",
    "nfsv4",
];

/// Exports `$PWD` with `fsid=0` and without leases, and mounts it on `/nfs`. The guest has no `rpc.mountd`, so the
/// script fills the kernel's export caches itself.
const SCRIPT: &str = r#"
echo 0 >/proc/sys/fs/leases-enable
mount -t nfsd nfsd /proc/fs/nfsd
echo '-3 +4' >/proc/fs/nfsd/versions
echo 10 >/proc/fs/nfsd/nfsv4gracetime
echo 'tcp 2049' >/proc/fs/nfsd/portlist
echo 4 >/proc/fs/nfsd/threads
cd /proc/net/rpc; never=2147483647
echo "nfsd 127.0.0.1 $never local" >auth.unix.ip/channel
echo "0 $never 0" >auth.unix.gid/channel
echo "local $OLDPWD $never 9216 65534 65534 0" >nfsd.export/channel
printf '%s\n' "local 1 \x00000000 $never $OLDPWD" >nfsd.fh/channel
mkdir /nfs
mount -t nfs4 -o vers=4.2,addr=127.0.0.1,clientaddr=127.0.0.1 127.0.0.1:/ /nfs"#;

pub(super) struct Export<'a> {
    stage: &'a Stage,
    has_ended: Arc<AtomicBool>,
    client: JoinHandle<usize>,
}

impl<'a> Export<'a> {
    pub(super) fn start(stage: &'a Stage, [one, other]: &[Mounted; 2]) -> Self {
        fs::create_dir(one.path("export")).unwrap();
        stage.sh(&one.path("export"), SCRIPT);
        let (has_ended, there) = (Arc::new(AtomicBool::new(false)), other.path("export"));
        let ends = Arc::clone(&has_ended);
        let turns = (0..).take_while(move |_| !ends.load(SeqCst));
        let client = thread::spawn(move || turns.map(|turn| take_turn(turn, &there)).count());
        Self {
            stage,
            has_ended,
            client,
        }
    }

    pub(super) fn finish(self) {
        self.has_ended.store(true, SeqCst);
        let turns = self
            .client
            .join()
            .expect("the NFS client finds nothing wrong");
        println!("the NFS client has taken {turns} turns");
        assert!(turns > 0);
        let stop =
            "umount /nfs; echo 0 >/proc/fs/nfsd/threads; echo 1 >/proc/net/rpc/nfsd.export/flush";
        self.stage.sh(Path::new("/"), stop);
    }
}

/// Lets the other node rewrite a file that the client has open, and truncate it while the client sets its mode.
fn take_turn(turn: usize, there: &Path) {
    let (direct, exported) = (there.join("file"), PathBuf::from("/nfs/file"));
    let text = turn.to_string().repeat(1000 * (1 + turn % 5));
    fs::write(&direct, &text).unwrap();
    assert!(
        fs::read_to_string(&exported).unwrap() == text,
        "in turn {turn}"
    );
    let [truncated, changed] = [direct, exported].map(open_to_write);
    thread::scope(|scope| {
        scope
            .spawn(|| (1..10).for_each(|step| truncated.set_len(30_000 / (step % 3 + 1)).unwrap()));
        for mode in [0o600, 0o640].repeat(5) {
            changed
                .set_permissions(PermissionsExt::from_mode(mode))
                .unwrap();
        }
    });
    sleep(Duration::from_millis(100));
}
