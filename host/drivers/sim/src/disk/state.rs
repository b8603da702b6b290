//! The state of one simulated disk: directory entries, file contents and active faults.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::time::Duration;

use quorate_types::OpenMode;
use quorate_types::rng::Rng;

use super::content::{Content, Loss};

pub(super) type Names = BTreeMap<String, u64>;

/// A directory change that has not been synced.
enum DirChange {
    Set(String, u64),
    Remove(String),
    Move(String, String, u64),
}

#[derive(Default)]
pub(super) struct ActiveFaults {
    pub(super) stall: Duration,
    pub(super) full: bool,
    pub(super) fail_write: bool,
    pub(super) fail_sync: bool,
    /// How many reads succeed before one fails. The count survives a restart.
    pub(super) reads_left: Option<u32>,
    /// The random value that picks a wrong offset for the next write.
    pub(super) misdirect: Option<u64>,
    /// Whether the disk has returned an error in this incarnation, which allows the node to stop.
    pub(super) failed: bool,
    /// Whether durable data has been corrupted, in any incarnation.
    pub(super) corrupt: bool,
    /// Whether corruption has been injected, even if it has not taken effect yet.
    pub(super) tainted: bool,
}

impl ActiveFaults {
    pub(super) fn read(&mut self) -> io::Result<()> {
        let Some(left) = self.reads_left else { return Ok(()) };
        self.reads_left = left.checked_sub(1);
        if left > 0 {
            return Ok(());
        }
        self.failed = true;
        Err(io::Error::other("simulated read error"))
    }
}

pub(super) struct DiskState {
    pub(super) incarnation: u64,
    pub(super) names: Names,
    durable: Names,
    dir_changes: Vec<DirChange>,
    pub(super) contents: BTreeMap<u64, Content>,
    next: u64,
    pub(super) rng: Rng,
    pub(super) sync_us_max: u64,
    pub(super) active: ActiveFaults,
}

impl DiskState {
    pub(super) fn new(seed: u64, sync_us_max: u64) -> Self {
        Self {
            incarnation: 0,
            names: Names::new(),
            durable: Names::new(),
            dir_changes: Vec::new(),
            contents: BTreeMap::new(),
            next: 0,
            rng: Rng::new(seed),
            sync_us_max,
            active: ActiveFaults::default(),
        }
    }

    pub(super) fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub(super) fn latency(&mut self, syncs: bool) -> Duration {
        let most = if syncs { self.sync_us_max } else { 100 };
        Duration::from_micros(50 + self.rng.below(most)) + self.active.stall
    }

    pub(super) fn open(&mut self, path: &str, how: OpenMode) -> io::Result<u64> {
        match (self.names.get(path).copied(), how) {
            (Some(_), OpenMode::New) => Err(io::ErrorKind::AlreadyExists.into()),
            (None, OpenMode::Existing) => Err(io::ErrorKind::NotFound.into()),
            (Some(id), OpenMode::Existing | OpenMode::Any) => Ok(id),
            (None, OpenMode::New | OpenMode::Any) => {
                self.check_space(true)?;
                let id = self.number();
                self.names.insert(path.to_owned(), id);
                self.dir_changes.push(DirChange::Set(path.to_owned(), id));
                self.contents.insert(id, Content::default());
                Ok(id)
            }
        }
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) -> io::Result<u64> {
        let id = self.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        self.names.insert(to.to_owned(), id);
        self.dir_changes.push(DirChange::Move(from.to_owned(), to.to_owned(), id));
        Ok(id)
    }

    pub(super) fn remove(&mut self, path: &str) -> io::Result<u64> {
        let id = self.names.remove(path).ok_or(io::ErrorKind::NotFound)?;
        self.dir_changes.push(DirChange::Remove(path.to_owned()));
        Ok(id)
    }

    pub(super) fn sync_dir(&mut self, dir: &str) {
        let dir_changes = std::mem::take(&mut self.dir_changes);
        for change in dir_changes {
            let (DirChange::Set(path, _) | DirChange::Remove(path) | DirChange::Move(_, path, _)) =
                &change;
            if parent(path) == dir {
                apply_change(&mut self.durable, change);
            } else {
                self.dir_changes.push(change);
            }
        }
        self.drop_unlinked();
    }

    /// Drops the files that have no name and cannot regain one after a power loss.
    fn drop_unlinked(&mut self) {
        let (names, durable, dir_changes) = (&self.names, &self.durable, &self.dir_changes);
        let renamed = dir_changes.iter().filter_map(|change| match change {
            DirChange::Set(_, id) | DirChange::Move(_, _, id) => Some(id),
            DirChange::Remove(_) => None,
        });
        let mut linked: Vec<u64> =
            names.values().chain(durable.values()).chain(renamed).copied().collect();
        linked.sort_unstable();
        self.contents.retain(|id, _| linked.binary_search(id).is_ok());
    }

    /// A file's content, if both its name and all of its writes are durable.
    pub(super) fn durable_content(&self, path: &str) -> Option<&Content> {
        self.contents.get(self.durable.get(path)?).filter(|content| !content.is_unsynced())
    }

    /// The files that have a current or a durable name.
    pub(super) fn files(&self) -> impl Iterator<Item = (&String, &Content)> {
        let removed = self.durable.iter().filter(|(path, id)| self.names.get(*path) != Some(id));
        self.names
            .iter()
            .chain(removed)
            .filter_map(|(path, id)| Some((path, self.contents.get(id)?)))
    }

    pub(super) fn check_space(&mut self, grows: bool) -> io::Result<()> {
        if grows && self.active.full {
            self.active.failed = true;
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// Simulates a power loss. A prefix of the directory changes survives. Of the writes, either a
    /// prefix across all files survives, or arbitrary sectors.
    pub(super) fn crash(&mut self) {
        let kept = self.rng.below(u64::try_from(self.dir_changes.len()).unwrap_or(0) + 1);
        let kept = usize::try_from(kept).unwrap_or(0);
        for change in std::mem::take(&mut self.dir_changes).into_iter().take(kept) {
            apply_change(&mut self.durable, change);
        }
        self.names = self.durable.clone();
        let mut numbers: Vec<u64> = self.contents.values().flat_map(Content::unsynced).collect();
        numbers.sort_unstable();
        let loss = if self.rng.bernoulli(500_000) {
            Loss::Scattered
        } else {
            let kept = self.rng.below(u64::try_from(numbers.len()).unwrap_or(0) + 1);
            let first_lost = usize::try_from(kept).ok().and_then(|at| numbers.get(at)).copied();
            Loss::From(first_lost.unwrap_or(u64::MAX))
        };
        for content in self.contents.values_mut() {
            let misdirected = content.power_loss(loss, &mut self.rng);
            self.active.corrupt |= misdirected;
        }
        self.drop_unlinked();
        self.next_incarnation();
    }

    /// Invalidates all handles of the previous incarnation.
    pub(super) fn next_incarnation(&mut self) {
        self.incarnation += 1;
        self.active.failed = false;
        (self.active.fail_write, self.active.fail_sync) = (false, false);
        self.active.misdirect = None;
    }

    pub(super) fn wipe(&mut self) {
        self.names.clear();
        self.durable.clear();
        self.dir_changes.clear();
        self.contents.clear();
        (self.active.corrupt, self.active.tainted) = (true, true);
    }

    /// Flips a bit in a random file. Returns whether it found one to flip.
    pub(super) fn rot(&mut self, draw: u64) -> bool {
        let mut rng = Rng::new(draw);
        let files: Vec<u64> = self.names.values().copied().collect();
        for _ in 0..16 {
            let at = rng.below(u64::try_from(files.len()).unwrap_or(0).max(1));
            let file = usize::try_from(at).ok().and_then(|at| files.get(at));
            let content = file.and_then(|file| self.contents.get_mut(file));
            if content.is_some_and(|content| content.rot(&mut rng)) {
                (self.active.corrupt, self.active.tainted) = (true, true);
                return true;
            }
        }
        false
    }
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

fn apply_change(names: &mut Names, change: DirChange) {
    match change {
        DirChange::Set(path, id) => {
            names.insert(path, id);
        }
        DirChange::Remove(path) => {
            names.remove(&path);
        }
        DirChange::Move(from, to, id) => {
            names.remove(&from);
            names.insert(to, id);
        }
    }
}

pub(super) fn entries_in<'a>(names: &'a Names, dir: &str) -> impl Iterator<Item = &'a str> {
    let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
    names
        .range::<str, _>((Bound::Included(prefix.clone().as_str()), Bound::Unbounded))
        .map_while(move |(path, _)| path.strip_prefix(prefix.as_str()))
        .filter(|rest| !rest.contains('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_error_countdown_survives_restart() {
        let mut state = DiskState::new(1, 100);
        state.active.reads_left = Some(2);
        assert!(state.active.read().is_ok());
        state.crash();
        let read: Vec<bool> = (0..4).map(|_| state.active.read().is_ok()).collect();
        assert_eq!((read, state.active.failed), (vec![true, false, true, true], true));
    }

    #[test]
    fn power_loss_keeps_prefix_of_directory_changes() {
        let left = |seed: u64| {
            let mut state = DiskState::new(seed, 100);
            state.open("dir/kept", OpenMode::New).unwrap();
            state.sync_dir("dir");
            state.open("dir/new", OpenMode::New).unwrap();
            state.rename("dir/new", "dir/kept").unwrap();
            state.open("other/new", OpenMode::New).unwrap();
            state.sync_dir("elsewhere");
            state.crash();
            state.names.into_iter().map(|(name, id)| format!("{name} {id}")).collect::<Vec<_>>()
        };
        let states: std::collections::BTreeSet<_> = (0..64).map(left).collect();
        let states: Vec<String> = states.into_iter().map(|names| names.join(", ")).collect();
        let kept = ["dir/kept 1", "dir/kept 1, dir/new 2", "dir/kept 2", "dir/kept 2, other/new 3"];
        assert_eq!(states, kept, "only a prefix of the changes survives");
    }
}
