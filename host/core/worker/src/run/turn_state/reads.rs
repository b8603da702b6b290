//! Fetches the parts of a session's state that its turn does not have.

use std::collections::BTreeMap;
use std::task::{Poll, ready};

use bytes::Bytes;
use quorate_types::Payload;
use quorate_types::session::StatePage;
use quorate_types::worker_stream::{StateRead, StateSource, WorkAnswer, WorkRequest};

use super::{StatePart, Values};
use crate::blobs::{Downloads, OnOutage};
use crate::context::Cx;
use crate::event::Event;
use crate::failure::Failure;
use crate::net::{Fault, Retry, Ticket};

/// The parts that one turn reads at a time.
const RUNNING_MAX: usize = 8;

enum Read {
    Queued,
    Asking(Ticket),
    /// The value, or nothing if the key has none.
    Downloading(Downloads),
}

pub(super) struct Reads {
    source: StateSource,
    /// The reads in the order of their requests.
    open: Vec<(StatePart, Read)>,
    /// The errors that no reader has taken.
    failures: BTreeMap<StatePart, Failure>,
}

impl Reads {
    pub(super) const fn new(source: StateSource) -> Self {
        Self { source, open: Vec::new(), failures: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, part: &StatePart) {
        if self.open.iter().all(|(open, _read)| open != part) {
            self.open.push((part.clone(), Read::Queued));
        }
    }

    pub(super) const fn open(&self) -> usize {
        self.open.len()
    }

    pub(super) fn failure(&self, part: &StatePart) -> Option<&Failure> {
        self.failures.get(part)
    }

    pub(super) fn take_failure(&mut self, part: &StatePart) -> Option<Failure> {
        self.failures.remove(part)
    }

    pub(super) fn poll(&mut self, cx: &mut Cx<'_>, values: &mut Values) {
        let mut index = 0;

        while index < self.open.len().min(RUNNING_MAX) {
            let (part, read) = &mut self.open[index];
            let Poll::Ready(ended) = read.poll(cx, &self.source, part, values) else {
                index += 1;
                continue;
            };

            let (part, _read) = self.open.remove(index);
            if let Err(error) = ended {
                self.failures.insert(part, error);
            }
            cx.emit(Event::Changed(cx.job));
        }
    }
}

impl Read {
    fn poll(
        &mut self,
        cx: &mut Cx<'_>,
        source: &StateSource,
        part: &StatePart,
        values: &mut Values,
    ) -> Poll<Result<(), Failure>> {
        loop {
            *self = match self {
                Self::Queued => Self::begin(cx, source, part, values),
                Self::Asking(ticket) => {
                    let mut page = page_of(ready!(cx.answer(*ticket)))?;
                    if let StatePart::Value(key) | StatePart::Last(key, _) = part {
                        Self::Downloading(Downloads::new(page.values.remove(key), OnOutage::Defer))
                    } else {
                        values.add(page.values);
                        let Some(cursor) = page.cursor else {
                            values.has_all_keys = true;
                            return Poll::Ready(Ok(()));
                        };
                        Self::ask(cx, source, StateRead::Page(cursor))
                    }
                }
                Self::Downloading(downloads) => {
                    keep(values, part, ready!(downloads.poll(cx))?.pop());
                    return Poll::Ready(Ok(()));
                }
            };
        }
    }

    fn begin(cx: &mut Cx<'_>, source: &StateSource, part: &StatePart, values: &Values) -> Self {
        let read = match part {
            StatePart::Keys => StateRead::Page(String::new()),
            StatePart::Last(key, count) => StateRead::Key(key.clone(), Some(*count as u64)),
            StatePart::Value(key) => match values.stored(key) {
                Some(known) => return Self::Downloading(Downloads::new(known, OnOutage::Defer)),
                None => StateRead::Key(key.clone(), None),
            },
        };
        Self::ask(cx, source, read)
    }

    fn ask(cx: &mut Cx<'_>, source: &StateSource, read: StateRead) -> Self {
        Self::Asking(cx.send(WorkRequest::ReadState(Box::new(source.clone()), read), Retry::ALWAYS))
    }
}

fn page_of(answer: Result<WorkAnswer, Fault>) -> Result<StatePage, Failure> {
    if let Ok(WorkAnswer::State(page)) = answer {
        return Ok(*page);
    }
    Err(answer.err().unwrap_or_else(Fault::unexpected).failure("cannot read the state"))
}

fn keep(values: &mut Values, part: &StatePart, data: Option<Bytes>) {
    match part {
        StatePart::Value(key) => drop(values.stored.insert(key.clone(), data.map(Payload::Inline))),
        StatePart::Last(key, count) => drop(values.tails.insert((key.clone(), *count), data)),
        StatePart::Keys => unreachable!("the keys need no download"),
    }
}
