//! A persistent bitmap of agent ids. Ids are allocated in sequence, so the words are dense, and an
//! intersection handles 128 agents in one step.

use imbl::OrdMap;

use quorate_types::AgentId;

const WORD_BITS: u64 = 128;

/// A set of agents. A clone costs one reference count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentSet {
    /// The words that have a bit set, by their position.
    words: OrdMap<u64, u128>,
}

const fn locate(id: AgentId) -> (u64, u128) {
    (id.0 / WORD_BITS, 1 << (id.0 % WORD_BITS))
}

impl AgentSet {
    /// Whether the set has no member.
    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Adds an agent.
    pub fn insert(&mut self, id: AgentId) {
        let (position, bit) = locate(id);
        self.set_word(position, |word| word | bit);
    }

    /// Removes an agent, if it is a member.
    pub fn remove(&mut self, id: AgentId) {
        let (position, bit) = locate(id);
        self.set_word(position, |word| word & !bit);
    }

    fn word(&self, position: u64) -> u128 {
        self.words.get(&position).copied().unwrap_or(0)
    }

    fn set_word(&mut self, position: u64, change: impl FnOnce(u128) -> u128) {
        let before = self.word(position);
        match change(before) {
            after if after == before => {}
            0 => _ = self.words.remove(&position),
            after => _ = self.words.insert(position, after),
        }
    }
}

/// The agents, from id `from` on, that are in all of `sets` and not in `except`.
pub(crate) fn intersection<'a>(
    mut sets: Vec<&'a AgentSet>,
    except: Option<AgentSet>,
    from: AgentId,
) -> impl Iterator<Item = AgentId> + use<'a> {
    // The shortest set leads, and the next shortest are the likeliest to clear a word.
    sets.sort_by_key(|set| set.words.len());
    let (start, first_bit) = locate(from);
    let shortest = sets.first().copied();
    let words = shortest.into_iter().flat_map(move |set| set.words.range(start..));
    words.flat_map(move |(&position, &word)| {
        let mut word = if position == start { word & !(first_bit - 1) } else { word };
        for other in &sets[1..] {
            word &= if word == 0 { 0 } else { other.word(position) };
        }
        word &= !except.as_ref().map_or(0, |except| except.word(position));
        std::iter::from_fn(move || {
            let lowest = (word != 0).then(|| word.trailing_zeros())?;
            word &= word - 1;
            Some(AgentId(position * WORD_BITS + u64::from(lowest)))
        })
    })
}
