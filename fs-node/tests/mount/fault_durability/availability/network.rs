//! The simulated network of the availability test, which can be partitioned. Each of the three hosts has a network
//! namespace, and a fourth namespace contains the switch between them. No namespace is connected to the outside.

use std::ffi::OsStr;
use std::fs;
use std::process::Command;
use std::sync::Mutex;

use glockwork_testing::child::Killed;
use glockwork_testing::wait::until;

use crate::stage::{Stage, run};

pub(super) const HOSTS: [usize; 3] = [0, 1, 2];
const SWITCH: usize = HOSTS.len();
pub(super) const MTU: u32 = 9000;

#[derive(Clone, Copy, Debug)]
pub(super) enum Cut {
    /// The link stays up, and the switch drops all packets.
    Silent,
    /// The host sees its link go down.
    LinkDown,
}

#[derive(Clone, Copy, Default)]
struct Port {
    is_host_up: bool,
    cut: Option<Cut>,
}

pub(super) struct Network<'a> {
    stage: &'a Stage,
    /// A process that keeps each namespace.
    keepers: [Killed; 4],
    ports: Mutex<[Port; 3]>,
}

pub(super) fn name(host: usize) -> String {
    format!("h{}", host + 1)
}

fn address(host: usize) -> String {
    format!("192.0.2.{}", host + 1)
}

pub(super) fn endpoint(host: usize) -> String {
    format!("{}:7170", address(host))
}

impl<'a> Network<'a> {
    pub(super) fn new(stage: &'a Stage) -> Self {
        let ours = fs::read_link("/proc/self/ns/net").unwrap();
        let keepers = std::array::from_fn(|_| {
            let mut unshare = stage.command("unshare");
            let keeper = Killed(unshare.args(["-n", "sleep", "infinity"]).spawn().unwrap());
            until("the namespace is made", || {
                fs::read_link(format!("/proc/{}/ns/net", keeper.0.id())).unwrap() != ours
            });
            keeper
        });
        let network = Self {
            stage,
            keepers,
            ports: Mutex::default(),
        };
        network.ip(SWITCH, "link add name switch up type bridge\n");
        for host in HOSTS {
            let (keeper, address) = (network.keepers[host].0.id(), address(host));
            let cable = format!(
                "link add port{host} mtu {MTU} type veth peer name eth0 mtu {MTU} netns {keeper}\n"
            );
            network.ip(SWITCH, &cable);
            // A virtual cable would pass several segments as one packet of any size.
            let set_up = format!(
                "link set lo up\nlink set eth0 gso_max_segs 1 up\naddress add {address}/24 dev eth0\n"
            );
            network.ip(host, &set_up);
        }
        network
    }

    /// Prepares a process on a host.
    pub(super) fn command(&self, host: usize, program: impl AsRef<OsStr>) -> Command {
        let mut command = self.stage.command("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", self.keepers[host].0.id()));
        command.env("GLOCKWORK_ENDPOINTS", HOSTS.map(endpoint).join(","));
        command.arg(program);
        command
    }

    /// Cuts these hosts off from all others at one moment, or heals them.
    pub(super) fn cut(&self, hosts: &[usize], cut: Option<Cut>) {
        self.change(hosts, |port| port.cut = cut);
    }

    /// Loses the packets from one host to another, or lets them pass again. They go to a hardware address that nobody
    /// has, so the sender gets no error.
    pub(super) fn lose(&self, [from, to]: [usize; 2], are_lost: bool) {
        let neighbour = format!("{} lladdr 02:00:00:00:00:99 dev eth0", address(to));
        let verb = if are_lost { "replace" } else { "delete" };
        self.ip(from, &format!("neighbour {verb} {neighbour}\n"));
    }

    /// Makes the switch's port of a host drop larger packets, of which the host knows nothing.
    pub(super) fn limit_packets(&self, host: usize, bytes: u32) {
        self.ip(SWITCH, &format!("link set port{host} mtu {bytes}\n"));
    }

    /// Marks hosts as powered on or off. A power cut only kills a host's processes, so the kernel, which all hosts
    /// share, would close their connections. A real host would fall silent, so the switch drops this one's packets.
    pub(super) fn set_up(&self, hosts: &[usize], is_up: bool) {
        self.change(hosts, |port| port.is_host_up = is_up);
    }

    fn change(&self, hosts: &[usize], change: impl Fn(&mut Port)) {
        let mut ports = self.ports.lock().unwrap();
        let mut lines = String::new();
        for &host in hosts {
            change(&mut ports[host]);
            let state = match (ports[host].cut, ports[host].is_host_up) {
                (None, true) => "up master switch",
                (Some(Cut::LinkDown), _) => "down",
                _ => "up nomaster",
            };
            lines += &format!("link set port{host} {state}\n");
            // A fence agent reads here whether it can reach the power switch.
            fs::write(self.stage.path(&format!("{}.port", name(host))), state).unwrap();
        }
        self.ip(SWITCH, &lines);
    }

    fn ip(&self, namespace: usize, lines: &str) {
        let script = r#"printf %s "$0" | ip -batch -"#;
        run(self.command(namespace, "sh").args(["-c", script, lines]));
    }
}
