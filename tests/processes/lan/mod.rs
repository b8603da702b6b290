//! A private LAN of network namespaces, whose hosts have names and a home directory.
//!
//! The bridge is in a namespace of its own, and no host has a route out, so neither multicast nor a
//! name lookup leaves the test. Names come from each host's own `/etc/hosts`, which the system's
//! resolver reads at every lookup.

#![allow(dead_code, reason = "each test uses its own part")]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use tempfile::TempDir;

use crate::harness::{KillOnDrop, QUORATE};
use crate::mounts::{has_programs, need, run};

/// Runs in a new mount and UTS namespace. The arguments are the LAN's folder, the host's name and
/// the command.
const ENTER: &str = r#"for file in hosts nsswitch.conf host.conf; do
    [ ! -e "/etc/$file" ] || mount --bind "$1/$file" "/etc/$file" || exit
done
hostname "$2" && shift 2 && exec "$@""#;

/// The hosts and their bridge, which are removed on drop.
pub(crate) struct Lan {
    /// The chaos test removes namespaces with this prefix that a killed test has left.
    prefix: String,
    hosts: usize,
    folder: TempDir,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The number of times that the hosts were renumbered.
    round: u8,
    is_ipv6: bool,
    records: BTreeMap<String, Vec<usize>>,
}

impl Lan {
    /// Creates the hosts, or returns `None` to skip the test on a machine that cannot.
    pub(crate) fn new(hosts: usize) -> Option<Self> {
        static LANS: AtomicU32 = AtomicU32::new(0);
        // The hosts run the manual's commands, which use these programs.
        if !has_programs(&["curl", "openssl"]) {
            return None;
        }

        let number = LANS.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("quorate-{}-lan{number}-", std::process::id());
        let folder = tempfile::tempdir().expect("a folder");
        let lan = Self { prefix, hosts, folder, state: Mutex::default() };
        need("network namespaces and a bridge", lan.build())?;
        Some(lan)
    }

    fn build(&self) -> Result<(), String> {
        let write = |name, text| fs::write(self.folder.path().join(name), text).expect("writable");
        write("nsswitch.conf", "passwd: files\ngroup: files\nhosts: files\n");
        write("host.conf", "multi on\n");
        let switch = self.netns(self.hosts);
        run("ip", &["netns", "add", &switch])?;
        self.ip(self.hosts, "link add lan type bridge mcast_snooping 0")?;
        self.ip(self.hosts, "link set lan up")?;
        for host in 0..self.hosts {
            fs::create_dir(self.home(host)).expect("a folder");
            let netns = self.netns(host);
            run("ip", &["netns", "add", &netns])?;
            let link = format!("link add port{host} type veth peer name net0 netns {netns}");
            self.ip(self.hosts, &link)?;
            self.ip(self.hosts, &format!("link set port{host} master lan up"))?;
            self.ip(host, "link set lo up")?;
            self.ip(host, "link set net0 up")?;
        }
        self.assign_addresses()?;
        let entered = self.command(0, "true").output().map_err(|error| error.to_string())?;
        let errors = String::from_utf8_lossy(&entered.stderr).into_owned();
        if entered.status.success() { Ok(()) } else { Err(errors) }
    }

    /// The namespace of a host, or that of the bridge for the index after the last host.
    fn netns(&self, host: usize) -> String {
        format!("{}{host}", self.prefix)
    }

    fn ip(&self, host: usize, arguments: &str) -> Result<(), String> {
        let netns = self.netns(host);
        run("ip", &["-n", &netns].into_iter().chain(arguments.split(' ')).collect::<Vec<_>>())
    }

    fn assign_addresses(&self) -> Result<(), String> {
        for host in 0..self.hosts {
            self.ip(host, "addr flush dev net0 scope global")?;
            self.ip(
                host,
                &match self.address(host) {
                    IpAddr::V4(ip) => format!("addr add {ip}/16 dev net0"),
                    IpAddr::V6(ip) => format!("addr add {ip}/64 dev net0 nodad"),
                },
            )?;
        }
        self.write_names();
        Ok(())
    }

    /// Rewrites the file in place, because running hosts have it mounted.
    fn write_names(&self) {
        let own = (0..self.hosts).map(|host| (self.name(host), vec![host]));
        let records = self.state.lock().records.clone();
        let mut text = "127.0.0.1 localhost\n::1 localhost\n".to_owned();
        for (name, hosts) in own.chain(records) {
            text.extend(hosts.iter().map(|host| format!("{} {name}\n", self.address(*host))));
        }
        fs::write(self.folder.path().join("hosts"), text).expect("writable");
    }

    pub(crate) fn name(&self, host: usize) -> String {
        assert!(host < self.hosts);
        format!("host-{}", host + 1)
    }

    pub(crate) fn home(&self, host: usize) -> PathBuf {
        self.folder.path().join(self.name(host))
    }

    pub(crate) fn address(&self, host: usize) -> IpAddr {
        let (state, number) = (self.state.lock(), u8::try_from(host + 1).expect("few hosts"));
        if state.is_ipv6 {
            Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, state.round.into(), number.into()).into()
        } else {
            Ipv4Addr::new(10, 77, state.round, number).into()
        }
    }

    /// Gives every host a new address, and updates the names. Nothing answers at the old addresses.
    pub(crate) fn renumber(&self) {
        self.state.lock().round += 1;
        self.assign_addresses().expect("new addresses");
    }

    /// Like `renumber`, and leaves the hosts with only IPv6.
    pub(crate) fn switch_to_ipv6(&self) {
        self.state.lock().is_ipv6 = true;
        self.renumber();
    }

    /// Gives a name the addresses of these hosts.
    pub(crate) fn set_records(&self, name: &str, hosts: &[usize]) {
        self.state.lock().records.insert(name.to_owned(), hosts.to_vec());
        self.write_names();
    }

    /// A command that runs on a host, in its home directory and with a clean environment.
    pub(crate) fn command(&self, host: usize, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/{}", self.netns(host)))
            .args(["unshare", "--mount", "--uts", "sh", "-c", ENTER, "sh"])
            .arg(self.folder.path())
            .args([&self.name(host), program])
            .current_dir(self.home(host))
            .env_clear()
            .envs([crate::harness::SHARED_CACHE])
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("HOME", self.home(host))
            .stdin(Stdio::null());
        command
    }

    /// Runs `quorate` on a host. Returns its exit code, standard output and standard error.
    pub(crate) fn quorate(
        &self,
        host: usize,
        arguments: &[&str],
        variables: &[(&str, &str)],
    ) -> (Option<i32>, String, String) {
        let mut command = self.command(host, QUORATE);
        let ran =
            command.args(arguments).envs(variables.iter().copied()).output().expect("spawned");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (ran.status.code(), text(&ran.stdout), text(&ran.stderr))
    }

    /// Starts `quorate` on a host. Its output goes to the host's log.
    pub(crate) fn spawn(
        &self,
        host: usize,
        arguments: &[&str],
        variables: &[(&str, &str)],
    ) -> Process {
        let log = self.home(host).join("output.log");
        let open = || File::options().create(true).append(true).open(&log).expect("writable");
        let mut command = self.command(host, QUORATE);
        command.args(arguments).envs(variables.iter().copied()).stdout(open()).stderr(open());
        Process { child: KillOnDrop(command.spawn().expect("spawned")), log }
    }
}

impl Drop for Lan {
    #[expect(clippy::print_stdout, reason = "the logs explain a failed test")]
    fn drop(&mut self) {
        for host in (0..self.hosts).filter(|_host| std::thread::panicking()) {
            let log = fs::read_to_string(self.home(host).join("output.log")).unwrap_or_default();
            let last: Vec<&str> = log.lines().rev().take(12).collect();
            println!("{}, newest line first:\n{}", self.name(host), last.join("\n"));
        }
        for host in 0..=self.hosts {
            run("ip", &["netns", "del", &self.netns(host)]).ok();
        }
    }
}

/// A process on a host, killed on drop.
pub(crate) struct Process {
    child: KillOnDrop,
    log: PathBuf,
}

impl Process {
    /// The output of this process, and of earlier ones on its host.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.0.try_wait().expect("a child")
    }
}
