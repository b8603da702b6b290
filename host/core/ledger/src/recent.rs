//! The latest system commands, which a server retains for its worker nodes.

use bytes::Bytes;
use imbl::OrdMap;

use quorate_types::{Index, Time};

use crate::command::{Command, SystemCommand};

/// Bytes of retained commands: about 20,000 registrations. A worker that has missed more gets a
/// snapshot.
const RECENT_BYTES_MAX: usize = 4 << 20;

/// The latest system commands, retained while the cluster has workers. Not replicated state.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecentCommands {
    entries: OrdMap<Index, Bytes>,
    bytes: usize,
    /// Every system command after this index is in `entries`.
    start: Index,
    restored_at: Index,
}

impl RecentCommands {
    pub(crate) fn restored(index: Index) -> Self {
        Self { start: index, restored_at: index, ..Self::default() }
    }

    pub(crate) const fn restored_at(&self) -> Index {
        self.restored_at
    }

    /// An index after which no system command was applied.
    pub(crate) fn changed_at(&self) -> Index {
        self.entries.get_max().map_or(self.start, |(index, _entry)| *index)
    }

    /// The commands after an index, or `None` if some of them are no longer retained.
    pub(crate) fn after(&self, index: Index) -> Option<Vec<(Index, Bytes)>> {
        let later = self.entries.range(Index(index.0.saturating_add(1))..);
        (index >= self.start).then(|| later.map(|(at, entry)| (*at, entry.clone())).collect())
    }

    pub(crate) fn push(&mut self, index: Index, entry: Bytes) {
        self.bytes += entry.len();
        self.entries.insert(index, entry);
        while self.bytes > RECENT_BYTES_MAX
            && let Some((oldest, entry)) = self.entries.get_min().cloned()
        {
            self.entries.remove(&oldest);
            (self.start, self.bytes) = (oldest, self.bytes - entry.len());
        }
    }

    pub(crate) fn skip_to(&mut self, index: Index) {
        *self = Self { start: index, restored_at: self.restored_at, ..Self::default() };
    }
}

/// Encodes a command that has no idempotency key, without the ciphertext of a secret.
#[expect(clippy::wildcard_enum_match_arm, reason = "only these commands hold ciphertext")]
pub(crate) fn encode_for_workers(command: &Command, time: Time) -> Bytes {
    let stripped = match command.inner() {
        Command::System(SystemCommand::SetSecret(id, value)) => {
            SystemCommand::SetSecret(id.clone(), value.without_ciphertext())
        }
        Command::System(SystemCommand::ReencryptSecrets(values)) => {
            let mut values = values.clone();
            values.iter_mut().for_each(|it| it.value = it.value.without_ciphertext());
            SystemCommand::ReencryptSecrets(values)
        }
        _without_secrets => return command.encode(time),
    };
    let actor = if let Command::As(actor, _inner) = command { Some(actor.clone()) } else { None };
    Command::from(stripped).by(actor).encode(time)
}
