//! Random sampling of a few distinct slots, for "power of d choices" policies (Mitzenmacher, IEEE
//! TPDS 12(10), 2001). `plugins/least-connections/README.md` specifies the algorithm.

use crate::{Config, Fault, Snapshot, SplitMix64, invalid};

/// Maximum sample size.
pub const CHOICES_MAX: usize = 16;

/// A sampler for policies whose only saved state is the random number generator.
#[derive(Clone, Debug)]
pub struct Choices {
    random: SplitMix64,
    wanted: usize,
    drawn: [usize; CHOICES_MAX],
}

impl Choices {
    /// Creates a sampler whose sample size is the `choices` configuration key, or `default`. The
    /// generator is restored from `prior` if given, and otherwise starts from `seed`.
    pub fn open(
        config: &Config,
        default: u64,
        seed: u64,
        prior: Option<&Snapshot>,
    ) -> Result<Self, Fault> {
        let wanted = config.number("choices", default, CHOICES_MAX as u64)?;
        let state = match prior.map(|prior| <[u8; 8]>::try_from(prior.body.as_slice())) {
            None => seed,
            Some(Ok(state)) => u64::from_le_bytes(state),
            Some(Err(_)) => return Err(invalid("the saved state has the wrong length")),
        };
        Ok(Self {
            random: SplitMix64::new(state),
            wanted: usize::try_from(wanted).unwrap_or(CHOICES_MAX),
            drawn: [0; CHOICES_MAX],
        })
    }

    /// Samples distinct indexes below `count`. Returns all of them if the pool is small enough.
    #[inline]
    pub fn draw(&mut self, count: usize) -> &[usize] {
        if count == 0 {
            return &[];
        }
        let first = self.below(count);
        if self.wanted == 2 && count > 2 {
            // Fast path for two choices: a non-zero offset cannot repeat the first index.
            let step = 1 + self.below(count - 1);
            let to_end = count - first;
            let second = if step < to_end { first + step } else { step - to_end };
            self.drawn[..2].copy_from_slice(&[first, second]);
            return &self.drawn[..2];
        }
        let wanted = self.wanted.min(count);
        // Sample a uniform set of offsets from the first index with Floyd's algorithm.
        self.drawn[0] = 0;
        for nth in 1..wanted {
            self.drawn[nth] = nth;
            if count > wanted {
                let last = count - wanted + nth;
                let step = 1 + self.below(last);
                let seen = self.drawn[..nth].contains(&step);
                self.drawn[nth] = if seen { last } else { step };
            }
        }
        let to_end = count - first;
        for step in &mut self.drawn[..wanted] {
            *step = if *step < to_end { first + *step } else { *step - to_end };
        }
        &self.drawn[..wanted]
    }

    /// Returns the policy's snapshot body.
    pub fn save(&self) -> Vec<u8> {
        self.random.state.to_le_bytes().to_vec()
    }

    #[inline]
    fn below(&mut self, bound: usize) -> usize {
        self.random.below(u32::try_from(bound).unwrap_or(u32::MAX)) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_distinct_and_uniform() {
        for (count, wanted) in [(1, 2), (2, 2), (7, 2), (7, 6), (7, 16), (40, 3)] {
            let Ok(mut choices) = Choices::open(&Config::default(), wanted, 5, None) else {
                panic!("{wanted} choices are refused")
            };
            let size = count.min(choices.wanted);
            let mut reached = vec![0_usize; count * size];
            for _ in 0..1_000 * count {
                let mut drawn = choices.draw(count).to_vec();
                drawn
                    .iter()
                    .enumerate()
                    .for_each(|(rank, index)| reached[rank * count + index] += 1);
                drawn.sort_unstable();
                drawn.dedup();
                assert_eq!(drawn.len(), size);
            }
            assert!(reached.iter().all(|times| (850..1_150).contains(times)), "{reached:?}");
        }
    }
}
