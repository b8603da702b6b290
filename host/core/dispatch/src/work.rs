//! One attempt of a call or task, as a router sees it. It borrows from the work, and a policy's
//! inputs are copied out only if the policy asks for them.

use quorate_policy::{Inputs, Slot};
use quorate_types::Time;
use quorate_types::replay::WorkKind;
use quorate_types::routing::WorkInputs;
use quorate_types::task::LABEL_FAIRNESS_KEY;

/// The work that needs an agent.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkItem<'a> {
    /// A call or a task.
    pub kind: WorkKind,
    /// The hash of the routing key.
    pub key: Option<u64>,
    /// The number that selects the policy version during a rollout. Without one, the active
    /// version decides.
    pub rollout_key: Option<u64>,
    /// The sender's estimate of the effort.
    pub cost: Option<u32>,
    /// The length of the input, bytes.
    pub size: u64,
    /// From 0 to 9.
    pub priority: u8,
    /// The attempt number, from 1.
    pub attempt: u32,
    /// The labels.
    pub labels: &'a [(Box<str>, Box<str>)],
    /// A task's fairness key, which policies see as a label.
    pub fairness_key: Option<&'a str>,
    /// The headers of an HTTP request.
    pub headers: &'a [(String, String)],
    /// The input, as far as this node holds it in memory.
    pub input: &'a [u8],
    /// The slots that must not be picked.
    pub skip: &'a [Slot],
    /// The current time.
    pub now: Time,
}

impl<'a> WorkItem<'a> {
    pub(crate) fn all_labels(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        let own = self.labels.iter().map(|(name, value)| (&**name, &**value));
        own.chain(self.fairness_key.map(|key| (LABEL_FAIRNESS_KEY, key)))
    }

    /// The facts that a policy with these optional inputs is shown.
    pub(crate) fn inputs(&self, wanted: Option<&Inputs>) -> WorkInputs {
        let plain = WorkInputs {
            key: self.key,
            cost: self.cost,
            size: self.size,
            priority: self.priority,
            attempt: self.attempt,
            now_ms: self.now.as_millis(),
            ..WorkInputs::default()
        };
        let Some(wanted) = wanted else { return plain };

        WorkInputs {
            labels: wanted.select_labels(self.all_labels()),
            headers: wanted.select_headers(self.headers),
            prefix: wanted.prefix_of(self.input),
            block_bytes: wanted.block_bytes,
            ..plain
        }
    }
}
