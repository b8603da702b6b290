//! One attempt of a call or task, as a router sees it. It borrows from the work, and a policy's
//! inputs are copied out only if the policy asks for them.

use std::borrow::Cow;
use std::sync::Arc;

use quorate_policy::inputs::{CALLER, METHOD, PATH};
use quorate_policy::{BodyFields, Inputs, Slot, Work};
use quorate_types::Time;
use quorate_types::member::Labels;
use quorate_types::passthrough::RequestHead;
use quorate_types::replay::WorkKind;
use quorate_types::routing::WorkInputs;
use quorate_types::task::LABEL_FAIRNESS_KEY;

use crate::encoding::DecodeError;

/// A call's body, as it was parsed for the policies with these inputs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedBody {
    pub(crate) wanted: Arc<Inputs>,
    pub(crate) fields: Result<BodyFields, DecodeError>,
}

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
    /// The head of an HTTP request.
    pub http: Option<&'a RequestHead>,
    /// The name of the token that sent a call.
    pub caller: Option<&'a str>,
    /// The input, as far as this node holds it in memory.
    pub input: &'a [u8],
    /// The parsed forms of a call's body. A task's input is small, and is parsed at each pick.
    pub parsed: &'a [ParsedBody],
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

    pub(crate) fn headers(&self) -> &'a [(String, String)] {
        self.http.map_or(&[], |head| &head.headers)
    }

    fn body_fields(&self, wanted: &Inputs) -> Cow<'a, BodyFields> {
        match self.parsed.iter().find(|parsed| *parsed.wanted == *wanted) {
            Some(ParsedBody { fields: Ok(fields), .. }) => Cow::Borrowed(fields),
            None if wanted.reads_json() && self.kind == WorkKind::Task => {
                Cow::Owned(BodyFields::read(wanted, self.input))
            }
            Some(_) | None => Cow::Owned(BodyFields::default()),
        }
    }

    fn attributes(&self, wanted: &Inputs, body: &BodyFields) -> Labels {
        let value = |name: &str| match name {
            METHOD => Some(self.http?.method.clone()),
            PATH => Some(self.http?.path.clone()),
            CALLER => self.caller.map(str::to_owned),
            _in_body => body.attributes.get(name).cloned(),
        };
        wanted.attributes.iter().filter_map(|name| Some((name.clone(), value(name)?))).collect()
    }

    /// The attributes of a policy that may be kept with its decision.
    pub(crate) fn recorded_attributes(&self, wanted: &Inputs) -> Labels {
        let mut attributes = self.attributes(wanted, &self.body_fields(wanted));
        attributes.retain(|name, _value| wanted.may_record(name));
        attributes
    }

    /// The facts that a policy with these optional inputs is shown.
    pub(crate) fn shown(&self, wanted: Option<&Inputs>) -> Work<'a> {
        let plain = WorkInputs {
            key: self.key,
            cost: self.cost,
            size: self.size,
            priority: self.priority,
            attempt: self.attempt,
            now_ms: self.now.as_millis(),
            ..WorkInputs::default()
        };
        let mut work =
            Work { kind: self.kind, inputs: plain, attributes: Labels::new(), skip: self.skip };
        let Some(wanted) = wanted else { return work };

        let body = self.body_fields(wanted);
        work.attributes = self.attributes(wanted, &body);
        work.inputs.labels = wanted.select_labels(self.all_labels());
        work.inputs.headers = wanted.select_headers(self.headers());
        work.inputs.prefix = body.prefix.clone().unwrap_or_else(|| wanted.prefix_of(self.input));
        work.inputs.block_bytes = wanted.block_bytes;
        work
    }
}
