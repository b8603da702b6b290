//! Peak-EWMA over d choices, specified in `plugins/peak-ewma/README.md`: samples d slots and picks
//! the lowest (in-flight + 1) · latency / success². Latency and success are learned from outcomes,
//! and decay towards optimistic values without new observations. A local slot wins ties, and keeps
//! calls that are so short that the hop to another node matters.
//!
//! The specification defines every rounding. This file follows it line by line and recomputes each
//! price, whereas the component caches.

use quorate_types::rng::Rng;

use crate::balancer::{Balancer, Descriptor, Fault, Feature, Observation, Outcome, Slot, Snapshot};
use crate::config::Config;
use crate::endpoint_table::{
    EndpointTable, Row, add_applied, descriptor, invalid, snapshot, take, wrong_length,
};

/// The schema of the saved state: "PE", version 1.
pub const STATE_SCHEMA: u32 = 0x5045_0001;

const CHOICES_DEFAULT: u64 = 5;
const CHOICES_MAX: u64 = 16;
const HALF_LIFE_DEFAULT: u64 = 64;
const HALF_LIFE_MAX: u64 = 1_000_000;
const IN_FLIGHT_MAX: u64 = 65_535;
const LATENCY_US_MAX: u64 = u32::MAX as u64;
const ONE_PPM: u64 = 1_000_000;
/// A floor of one sixteenth on the success rate, which bounds the price.
const SUCCESS_PPM_MIN: u64 = 62_500;
/// The penalty of a slot that always succeeds.
const PENALTY_MIN: u64 = 256;
/// A reply this many times slower than the estimate is believed only if it is not the first.
const OUTLIER_FACTOR: u64 = 4;
/// The success of a slot that has had no outlier or failure in its last five replies.
const TRUSTED_PPM: u64 = 937_500;
/// A call up to this long spends much of its time between the nodes.
const SHORT_US: u64 = 10_000;
/// The penalty at `TRUSTED_PPM`.
const TRUSTED_PENALTY: u64 = 291;
/// An estimate is not halved more often than it has bits.
const HALVINGS_MAX: u64 = 31;
/// Snapshot sizes in bytes: the header, and each slot.
const HEADER_LEN: usize = 20;
const ROW_LEN: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Estimate {
    in_flight: u64,
    capacity: u64,
    is_local: bool,
    /// `None` until the first latency sample.
    latency_us: Option<u64>,
    success_ppm: u64,
    /// The tick of the last observation.
    at: u64,
}

impl Estimate {
    fn unknown(at: u64) -> Self {
        Self {
            in_flight: 0,
            capacity: 0,
            is_local: false,
            latency_us: None,
            success_ppm: ONE_PPM,
            at,
        }
    }

    /// Returns the estimate after `halvings` half-lives without observations.
    fn aged(self, halvings: u64) -> Self {
        Self {
            latency_us: self.latency_us.map(|latency| (latency >> halvings).max(1)),
            success_ppm: ONE_PPM - ((ONE_PPM - self.success_ppm) >> halvings),
            ..self
        }
    }

    /// The price of one more pick. `best_us`, the lowest known latency in the sample, is a floor
    /// for unknown and decayed latencies.
    fn price(self, best_us: u64) -> u64 {
        let latency_us = self.latency_us.unwrap_or(best_us).max(best_us);
        (self.in_flight + 1) * latency_us * self.penalty()
    }

    fn penalty(self) -> u64 {
        let success_ppm = self.success_ppm.max(SUCCESS_PPM_MIN);
        PENALTY_MIN * ONE_PPM * ONE_PPM / (success_ppm * success_ppm)
    }

    fn learn(&mut self, latency_us: u64, outcome: Outcome) {
        let sample = latency_us.clamp(1, LATENCY_US_MAX);
        match outcome {
            Outcome::Ok => {
                self.latency_us = Some(match self.latency_us {
                    Some(latency) if sample < latency => latency - (latency - sample).div_ceil(8),
                    Some(_) | None => sample,
                });
                self.success_ppm += (ONE_PPM - self.success_ppm).div_ceil(8);
            }
            // A fast error says nothing about the latency of real work, but a slow one does.
            Outcome::Error => {
                self.latency_us = self.latency_us.map(|latency| latency.max(sample));
                self.success_ppm -= self.success_ppm.div_ceil(8);
            }
            Outcome::Timeout => {
                self.latency_us = Some(self.latency_us.unwrap_or(0).max(sample));
                self.success_ppm -= self.success_ppm.div_ceil(8);
            }
            Outcome::Refused => self.success_ppm -= self.success_ppm.div_ceil(8),
            Outcome::Unused => {}
        }
    }
}

/// Picks the cheapest slot of a random sample.
#[derive(Debug)]
pub struct PeakEwma {
    descriptor: Descriptor,
    table: EndpointTable<Estimate>,
    /// The indexes of the local rows.
    locals: Vec<usize>,
    choices: u64,
    half_life: u64,
    rng: Rng,
    /// A logical clock that counts observations other than `Unused`.
    tick: u64,
    applied: u64,
}

impl PeakEwma {
    /// Creates the policy, restoring `prior` if given.
    pub fn open(config: &Config, seed: u64, prior: Option<&Snapshot>) -> Result<Self, Fault> {
        let features = [Feature::InFlight, Feature::Capacity, Feature::Local];
        let mut policy = Self {
            descriptor: descriptor("peak-ewma", STATE_SCHEMA, &features),
            table: EndpointTable::default(),
            locals: Vec::new(),
            choices: config.number("choices", CHOICES_DEFAULT, CHOICES_MAX)?,
            half_life: config.number("half-life", HALF_LIFE_DEFAULT, HALF_LIFE_MAX)?,
            rng: Rng::new(seed),
            tick: 0,
            applied: 0,
        };
        if let Some(prior) = prior {
            policy.restore(prior)?;
        }
        Ok(policy)
    }

    fn restore(&mut self, prior: &Snapshot) -> Result<(), Fault> {
        let mut rest = prior.body.as_slice();
        self.rng = Rng::new(u64::from_le_bytes(*take(&mut rest)?));
        self.tick = u64::from_le_bytes(*take(&mut rest)?);
        let count = u32::from_le_bytes(*take(&mut rest)?);
        let row_count = usize::try_from(count).ok();
        if row_count.and_then(|row_count| row_count.checked_mul(ROW_LEN)) != Some(rest.len()) {
            return Err(wrong_length());
        }
        let mut rows = Vec::new();
        while !rest.is_empty() {
            let slot = u32::from_le_bytes(*take(&mut rest)?);
            let latency = u32::from_le_bytes(*take(&mut rest)?);
            let success = u32::from_le_bytes(*take(&mut rest)?);
            let at = u64::from_le_bytes(*take(&mut rest)?);
            if u64::from(success) > ONE_PPM || at > self.tick {
                return Err(invalid("the saved state is out of range"));
            }
            let latency_us = (latency > 0).then_some(latency.into());
            let estimate =
                Estimate { latency_us, success_ppm: success.into(), ..Estimate::unknown(at) };
            rows.push((slot, estimate));
        }
        self.table = EndpointTable::restored(rows)?;
        self.applied = prior.applied;
        Ok(())
    }

    /// The number of half-lives since tick `at`. A half-life is `half_life` ticks per slot, with
    /// the total rounded up to a power of two.
    fn halvings(&self, at: u64) -> u64 {
        let slots = u64::try_from(self.table.rows().len()).unwrap_or(u64::MAX);
        let span = self.half_life.saturating_mul(slots).next_power_of_two();
        ((self.tick - at) / span).min(HALVINGS_MAX)
    }

    /// Samples `choices` distinct rows, or all of a small pool (Floyd; Bentley, CACM 30(9), 1987).
    fn sample(&mut self) -> Vec<usize> {
        let count = self.table.rows().len();
        let choices = usize::try_from(self.choices).unwrap_or(usize::MAX);
        if count <= choices {
            return (0..count).collect();
        }
        let mut sampled = Vec::with_capacity(choices);
        for last in count - choices..count {
            let below = u64::try_from(last + 1).unwrap_or(u64::MAX);
            let index = usize::try_from(self.rng.below(below)).unwrap_or(last);
            sampled.push(if sampled.contains(&index) { last } else { index });
        }
        sampled
    }

    /// The higher known latency of the rows before and after a slot's.
    fn neighbours_us(&self, slot: Slot) -> Option<u64> {
        let rows = self.table.rows();
        let index = rows.partition_point(|(other, _)| *other < slot);
        let beside = [index.checked_sub(1), Some(index + 1)].into_iter().flatten();
        beside.filter_map(|index| rows.get(index)?.1.latency_us).max()
    }

    fn find_locals(&mut self) {
        let rows = self.table.rows().iter().enumerate();
        self.locals = rows.filter(|(_, (_, row))| row.is_local).map(|(index, _)| index).collect();
    }

    /// Draws one of the local rows, unless all rows are local or none is.
    fn draw_local(&mut self) -> Option<usize> {
        match self.locals.len() {
            count if count == 0 || count == self.table.rows().len() => None,
            1 => self.locals.first().copied(),
            count => {
                let nth = self.rng.below(u64::try_from(count).ok()?);
                self.locals.get(usize::try_from(nth).ok()?).copied()
            }
        }
    }

    /// Whether a local row has spare capacity, and answers clearly sooner than the remote samples.
    /// For short calls, it need only be about as fast.
    fn is_near(&self, local: usize, sampled: &[usize]) -> bool {
        let rows = self.table.rows();
        let remote = sampled.iter().map(|index| rows[*index].1).filter(|row| !row.is_local);
        let remote_us =
            remote.filter_map(|row| Some(row.latency_us? >> (self.halvings(row.at) / 4))).min();
        let own = rows[local].1;
        let penalty = own.aged(self.halvings(own.at)).penalty();
        let Some((own_us, remote_us)) = own.latency_us.zip(remote_us) else { return false };

        let is_sooner = 4 * own_us * penalty <= 3 * remote_us * PENALTY_MIN;
        let is_equal =
            remote_us <= SHORT_US && penalty <= TRUSTED_PENALTY && 2 * own_us <= 3 * remote_us;
        2 * own.in_flight < own.capacity && (is_sooner || is_equal)
    }

    /// Returns the sampled index with the lowest price. Ties go to a local slot, then the lowest.
    fn best(&self, sampled: &[usize]) -> Option<usize> {
        let rows = self.table.rows();
        let known = sampled.iter().filter_map(|index| rows.get(*index)?.1.latency_us);
        let best_us = known.min().unwrap_or(1);
        let priced = sampled.iter().filter_map(|index| {
            let estimate = rows.get(*index)?.1;
            let price = estimate.aged(self.halvings(estimate.at)).price(best_us);
            Some((price, !estimate.is_local, *index))
        });
        priced.min().map(|(.., index)| index)
    }
}

impl Row for Estimate {
    fn set(&mut self, feature: Feature, value: i64) {
        match feature {
            Feature::InFlight => {
                self.in_flight = u64::try_from(value).unwrap_or(0).min(IN_FLIGHT_MAX);
            }
            Feature::Capacity => self.capacity = u64::try_from(value).unwrap_or(0),
            Feature::Local => self.is_local = value == 1,
            Feature::Id | Feature::TotalInFlight => {}
            Feature::Load | Feature::LatencyUs | Feature::SuccessPpm | Feature::Weight => {}
        }
    }
}

impl Balancer for PeakEwma {
    fn describe(&self) -> &Descriptor {
        &self.descriptor
    }

    fn replace(&mut self, _revision: u64, slots: &[Slot], columns: &[i64]) -> Result<(), Fault> {
        let tick = self.tick;
        let row = |kept: Option<Estimate>| kept.unwrap_or(Estimate::unknown(tick));
        self.table.replace(&self.descriptor, slots, columns, row)?;
        self.find_locals();
        Ok(())
    }

    fn patch(&mut self, feature: Feature, slots: &[Slot], values: &[i64]) -> Result<(), Fault> {
        self.table.patch(&self.descriptor, feature, slots, values)?;
        if feature == Feature::Local {
            self.find_locals();
        }
        Ok(())
    }

    fn pick(&mut self, _key: u64, _cost: u32) -> Result<Option<Slot>, Fault> {
        let (mut sampled, local) = (self.sample(), self.draw_local());
        sampled.extend(local);
        let near = local.filter(|local| self.is_near(*local, &sampled));
        let Some(index) = near.or_else(|| self.best(&sampled)) else { return Ok(None) };
        let Some((slot, estimate)) = self.table.row_mut(index) else { return Ok(None) };
        estimate.in_flight = (estimate.in_flight + 1).min(IN_FLIGHT_MAX);
        Ok(Some(*slot))
    }

    fn observe(&mut self, ended: &[Observation]) -> Result<(), Fault> {
        self.applied = add_applied(self.applied, ended.len());
        for end in ended {
            let Some(before) = self.table.get_mut(end.slot).map(|estimate| *estimate) else {
                continue;
            };
            let mut estimate = before;
            if end.outcome != Outcome::Unused {
                estimate = before.aged(self.halvings(before.at));
                let usual_us = before.latency_us.or_else(|| self.neighbours_us(end.slot));
                let sample = end.latency_us.min(LATENCY_US_MAX);
                let is_doubted = end.outcome == Outcome::Ok
                    && estimate.success_ppm >= TRUSTED_PPM
                    && usual_us.is_some_and(|usual_us| sample / OUTLIER_FACTOR > usual_us);
                estimate.learn(sample, if is_doubted { Outcome::Refused } else { end.outcome });
                self.tick += 1;
                estimate.at = self.tick;
            }
            estimate.in_flight = before.in_flight.saturating_sub(1);
            if let Some(index) = self.table.get_mut(end.slot) {
                *index = estimate;
            }
        }
        Ok(())
    }

    fn save(&mut self) -> Result<Snapshot, Fault> {
        let rows = self.table.rows();
        let mut body = Vec::with_capacity(HEADER_LEN + ROW_LEN * rows.len());
        body.extend(self.rng.state().to_le_bytes());
        body.extend(self.tick.to_le_bytes());
        body.extend(u32::try_from(rows.len()).unwrap_or(u32::MAX).to_le_bytes());
        for (slot, estimate) in rows {
            let latency = u32::try_from(estimate.latency_us.unwrap_or(0)).unwrap_or(u32::MAX);
            let success = u32::try_from(estimate.success_ppm).unwrap_or(u32::MAX);
            body.extend(slot.to_le_bytes());
            body.extend(latency.to_le_bytes());
            body.extend(success.to_le_bytes());
            body.extend(estimate.at.to_le_bytes());
        }
        snapshot(STATE_SCHEMA, self.applied, body)
    }
}

#[cfg(test)]
mod tests;
