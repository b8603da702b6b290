//! A balancer that implements `quorate:balancer` directly, so that it can break the contract.
//!
//! By default it is a round robin with the state of the built-in `round-robin`. Work with the cost
//! 13 makes it trap, and work with the cost 100 + N makes it pick slot N. Its configuration is a
//! list of words:
//!
//! - `metrics`, `label=NAME`, `header=NAME` and `blocks=COUNT` ask for those inputs.
//! - `decline` picks no endpoint, and `stubborn` ignores `skip`.
//! - `journal` makes `save` return the calls since the last `save`, one on each line.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use quorate_sdk::routing::contract::{
    Decision, Descriptor, Endpoint, Guest, GuestPool, Inputs, Load, Observation, Pool, Work,
};
use quorate_sdk::{Fault, Slot, Snapshot};

const ROUND_ROBIN_SCHEMA: u32 = 0x5252_0001;

#[derive(Default)]
struct Probe {
    config: String,
    slots: RefCell<BTreeSet<Slot>>,
    last: Cell<Option<Slot>>,
    journal: RefCell<Vec<String>>,
}

impl Probe {
    fn has(&self, word: &str) -> bool {
        self.config.split(' ').any(|it| it == word)
    }

    fn values(&self, prefix: &str) -> Vec<String> {
        self.config.split(' ').filter_map(|it| it.strip_prefix(prefix)).map(Into::into).collect()
    }

    fn record(&self, line: impl FnOnce() -> String) {
        if self.has("journal") {
            self.journal.borrow_mut().push(line());
        }
    }

    fn choose(&self, work: Work) -> Option<Slot> {
        let Work { cost, labels, headers, prefix, skip, .. } = work;
        self.record(|| format!("pick {labels:?} {headers:?} {prefix:?}"));
        assert_ne!(cost, 13, "unlucky work");
        if cost >= 100 || self.has("decline") {
            return cost.checked_sub(100);
        }

        let slots = self.slots.borrow();
        if self.has("stubborn") {
            return slots.first().copied();
        }

        let next = self.last.get().map_or(0, |last| last + 1);
        let picked = slots.range(next..).chain(slots.iter()).find(|slot| !skip.contains(slot))?;
        self.last.set(Some(*picked));
        Some(*picked)
    }
}

impl Guest for Probe {
    type Pool = Self;

    fn describe() -> Descriptor {
        Descriptor {
            name: "probe".into(),
            state_schema: ROUND_ROBIN_SCHEMA,
            reads_schemas: vec![ROUND_ROBIN_SCHEMA],
        }
    }
}

impl GuestPool for Probe {
    fn open(config: Vec<u8>, seed: u64) -> Result<Pool, Fault> {
        let empty = Snapshot { schema: ROUND_ROBIN_SCHEMA, applied: 0, body: Vec::new() };
        Self::restore(config, seed, empty)
    }

    fn restore(config: Vec<u8>, _seed: u64, prior: Snapshot) -> Result<Pool, Fault> {
        let config = String::from_utf8_lossy(&config).into_owned();
        let last = prior.body.first_chunk().map(|bytes| Slot::from_le_bytes(*bytes));
        Ok(Pool::new(Self { config, last: Cell::new(last), ..Self::default() }))
    }

    fn wanted_inputs(&self) -> Inputs {
        let blocks = self.values("blocks=").pop().and_then(|count| count.parse().ok());
        Inputs {
            metrics: self.has("metrics"),
            labels: self.values("label="),
            headers: self.values("header="),
            attributes: Vec::new(),
            recorded: Vec::new(),
            prefix_fields: Vec::new(),
            ignored_keys: Vec::new(),
            prefix_blocks: blocks.unwrap_or(0),
            block_bytes: 64,
        }
    }

    fn set_entry_labels(&self, labels: Vec<(String, String)>) {
        self.record(|| format!("entry {labels:?}"));
    }

    fn put(&self, endpoints: Vec<Endpoint>) {
        for Endpoint { slot, name, labels, metrics, .. } in endpoints {
            let metrics = metrics.map(|report| (report.values, report.at_ms, report.stale));
            self.record(|| format!("put {slot} {name} {labels:?} {metrics:?}"));
            self.slots.borrow_mut().insert(slot);
        }
    }

    fn update(&self, loads: Vec<(Slot, Load)>) {
        for (slot, load) in loads {
            self.record(|| format!("update {slot} {} {}", load.in_flight, load.total_in_flight));
        }
    }

    fn remove(&self, slots: Vec<Slot>) {
        self.record(|| format!("remove {slots:?}"));
        self.slots.borrow_mut().retain(|slot| !slots.contains(slot));
    }

    fn pick(&self, work: Work) -> Decision {
        self.choose(work).map_or(Decision::Wait, Decision::Endpoint)
    }

    fn observe(&self, _ended: Vec<Observation>) {}

    fn save(&self) -> Result<Snapshot, Fault> {
        let body = if self.has("journal") {
            self.journal.take().join("\n").into_bytes()
        } else {
            self.last.get().into_iter().flat_map(Slot::to_le_bytes).collect()
        };
        Ok(Snapshot { schema: ROUND_ROBIN_SCHEMA, applied: 0, body })
    }
}

quorate_sdk::exported::balancing::export_balancing!(
    Probe with_types_in quorate_sdk::exported::balancing
);
