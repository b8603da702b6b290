//! One network namespace per node, managed with `ip`. A thread cannot leave a namespace, so code
//! that must run inside gets its own thread.

use std::fs::File;
use std::path::PathBuf;

use crate::mounts::run;

/// The prefix of all namespace names, followed by the creator's process ID.
const PREFIX: &str = "quorate-";

/// A network namespace, deleted on drop.
#[derive(Debug)]
pub(crate) struct Netns {
    name: String,
}

impl Netns {
    pub(crate) fn new(suffix: &str) -> Result<Self, String> {
        let netns = Self { name: format!("{}{suffix}", Self::prefix()) };
        run("ip", &["netns", "add", &netns.name])?;
        netns.ip("link set lo up")?;
        Ok(netns)
    }

    /// The prefix of this run's namespace names.
    pub(crate) fn prefix() -> String {
        format!("{PREFIX}{}-", std::process::id())
    }

    /// Deletes namespaces left behind by killed runs.
    pub(crate) fn sweep() {
        let Ok(entries) = std::fs::read_dir("/run/netns") else { return };
        for entry in entries.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let owner = name.strip_prefix(PREFIX).and_then(|rest| rest.split_once('-'));
            let Some((owner, _node)) = owner else { continue };
            if !PathBuf::from(format!("/proc/{owner}")).exists() {
                run("ip", &["netns", "del", &name]).ok();
            }
        }
    }

    /// Runs `ip` in the namespace.
    pub(crate) fn ip(&self, args: &str) -> Result<(), String> {
        let args: Vec<&str> = ["-n", &self.name].into_iter().chain(args.split(' ')).collect();
        run("ip", &args)
    }

    /// Runs a closure on a new thread inside the namespace.
    pub(crate) fn inside<T: Send + 'static>(
        &self,
        act: impl FnOnce() -> T + Send + 'static,
    ) -> std::thread::JoinHandle<T> {
        let file = File::open(format!("/run/netns/{}", self.name)).expect("the namespace exists");
        std::thread::spawn(move || {
            enter(&file).expect("permission to enter the namespace");
            drop(file);
            act()
        })
    }
}

impl Drop for Netns {
    fn drop(&mut self) {
        run("ip", &["netns", "del", &self.name]).ok();
    }
}

#[cfg(target_os = "linux")]
fn enter(namespace: &File) -> std::io::Result<()> {
    use std::os::fd::AsFd as _;

    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

#[cfg(not(target_os = "linux"))]
fn enter(_namespace: &File) -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}
