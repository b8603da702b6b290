//! The seeded random number generator shared by all crates: `SplitMix64` (Steele, Lea, Flood,
//! OOPSLA 2014). It is small and fast and passes `BigCrush`, but is not cryptographically secure.

/// A `SplitMix64` stream.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Creates a stream from a seed.
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The current state. Passing it to `Rng::new` resumes the stream.
    pub const fn state(&self) -> u64 {
        self.0
    }

    /// The next 64 bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number in `0..bound` by multiply-shift (Lemire 2019, without rejection:
    /// the bias is below `bound` / 2^64). `bound` must not be zero.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "the bound must be positive");
        let wide = u128::from(self.next_u64()) * u128::from(bound);
        u64::try_from(wide >> 64).unwrap_or(0)
    }

    /// Returns true with a probability of `ppm` parts per million.
    pub fn bernoulli(&mut self, ppm: u32) -> bool {
        self.below(1_000_000) < u64::from(ppm)
    }

    /// Derives an independent stream, whose use does not affect this one.
    pub fn fork(&mut self) -> Self {
        Self(self.next_u64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_splitmix64_reference() {
        let mut rng = Rng::new(1_234_567);
        let values: Vec<u64> = (0..3).map(|_| rng.next_u64()).collect();
        // The reference values of the public-domain C code by Vigna.
        assert_eq!(
            values,
            [6_457_827_717_110_365_317, 3_203_168_211_198_807_973, 9_817_491_932_198_370_423]
        );
    }

    #[test]
    fn bernoulli_matches_its_probability() {
        let mut rng = Rng::new(7);
        let mut hits = |ppm, samples: u32| (0..samples).filter(|_| rng.bernoulli(ppm)).count();
        assert_eq!(hits(0, 10_000_000), 0, "never");
        assert_eq!(hits(1_000_000, 100_000), 100_000, "always");
        assert!((4_700..5_300).contains(&hits(50_000, 100_000)), "one in twenty");
    }

    #[test]
    fn stream_resumes_from_its_state_and_forks_differ() {
        let mut rng = Rng::new(9);
        rng.next_u64();
        let mut same = Rng::new(rng.state());
        assert_eq!(same.next_u64(), rng.next_u64());
        assert_ne!(rng.fork().next_u64(), rng.next_u64());
    }
}
