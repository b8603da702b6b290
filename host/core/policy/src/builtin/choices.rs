//! Samples a few distinct rows of a pool, as specified in `plugins/least-connections/README.md`.

use quorate_types::rng::Rng;

use crate::balancer::{Fault, Snapshot};
use crate::config::Config;
use crate::endpoint_table::wrong_length;

const CHOICES_MAX: u64 = 16;

/// A sampler for policies whose only saved state is the random generator.
#[derive(Debug)]
pub(crate) struct Choices {
    rng: Rng,
    choices: usize,
}

impl Choices {
    /// Reads the sample size from `choices`, else `default`, and the generator from `prior`.
    pub(crate) fn open(
        config: &Config,
        default: u64,
        seed: u64,
        prior: Option<&Snapshot>,
    ) -> Result<Self, Fault> {
        let choices = config.number("choices", default, CHOICES_MAX)?;
        let state = match prior {
            Some(prior) => match prior.body.as_slice().try_into() {
                Ok(bytes) => u64::from_le_bytes(bytes),
                Err(_) => return Err(wrong_length()),
            },
            None => seed,
        };
        Ok(Self { rng: Rng::new(state), choices: usize::try_from(choices).unwrap_or(usize::MAX) })
    }

    pub(crate) fn sample(&mut self, count: usize) -> Vec<usize> {
        if count == 0 {
            return Vec::new();
        }
        let first = self.below(count);
        let steps = if count <= self.choices { (0..count).collect() } else { self.steps(count) };
        steps.into_iter().map(|step| (first + step) % count).collect()
    }

    /// Returns 0 and distinct offsets below `count` (Floyd's algorithm; Bentley, CACM 30(9), 1987).
    fn steps(&mut self, count: usize) -> Vec<usize> {
        let mut steps = vec![0];
        for last in count - self.choices + 1..count {
            let step = self.below(last) + 1;
            steps.push(if steps.contains(&step) { last } else { step });
        }
        steps
    }

    fn below(&mut self, bound: usize) -> usize {
        let sampled = self.rng.below(u64::try_from(bound).unwrap_or(u64::MAX));
        usize::try_from(sampled).unwrap_or(0)
    }

    pub(crate) fn body(&self) -> Vec<u8> {
        self.rng.state().to_le_bytes().to_vec()
    }
}
