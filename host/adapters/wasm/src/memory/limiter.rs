//! Limits the linear memories, tables and core instances of an instance, with or without a pool.
//!
//! Wasmtime keeps the garbage-collected heap in a linear memory of its own, so the same limits cover
//! it. The heap grows by doubling, and its copying collector keeps half of it empty. If growth is
//! refused, the guest traps unless a collection frees enough.

use wasmtime::ResourceLimiter;

use crate::limits::ShapeLimits;
use crate::memory::budget::Reservation;

/// A guest whose request for more than this fails can go on with the memory that it has.
const LARGE_BYTES: usize = 8 << 20;

#[derive(Debug)]
pub(crate) struct MemoryLimiter {
    memory_bytes: usize,
    /// Limit on all memories together, for each attempt.
    pub(crate) memory_bytes_max: usize,
    /// The attempts whose limits add up.
    pub(crate) scale: usize,
    /// Whether several attempts are running.
    pub(crate) is_shared: bool,
    table_elements_max: usize,
    core_instances_max: usize,
    /// Set when the instance also draws on a shared budget.
    pub(crate) reservation: Option<Reservation>,
    /// Whether the instance has asked for more than its own limit.
    pub(crate) reached_limit: bool,
}

impl MemoryLimiter {
    pub(crate) fn within(shape: &ShapeLimits) -> Self {
        Self {
            memory_bytes: 0,
            memory_bytes_max: shape.memory_bytes_max,
            scale: 1,
            is_shared: false,
            table_elements_max: shape.table_elements_max as usize,
            core_instances_max: shape.core_instances_max as usize,
            reservation: None,
            reached_limit: false,
        }
    }

    pub(crate) fn sharing(self, reservation: Reservation) -> Self {
        Self { reservation: Some(reservation), ..self }
    }

    pub(crate) fn was_denied(&self) -> bool {
        self.reservation.as_ref().is_some_and(|reservation| reservation.was_denied)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub(crate) const fn scaled_bytes_max(&self) -> usize {
        self.memory_bytes_max.saturating_mul(self.scale)
    }

    /// The limit of a shared instance can exceed the node's budget, so beyond the limit of one attempt
    /// it leaves a part of that to other instances. A large request stops earlier, because its instance
    /// survives the refusal and keeps its memory.
    fn allows(&self, more: usize) -> bool {
        let total = self.memory_bytes.saturating_add(more);
        let percent = if more > LARGE_BYTES { 50 } else { 25 };
        let is_spare = || self.reservation.as_ref().is_none_or(|it| it.leaves_free(more, percent));

        total <= self.memory_bytes_max || (total <= self.scaled_bytes_max() && is_spare())
    }
}

impl ResourceLimiter for MemoryLimiter {
    /// Also rejects growth that the pool would reject, so that only real allocations are counted.
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        let limit = maximum.unwrap_or(usize::MAX).min(self.scaled_bytes_max());
        let more = desired.saturating_sub(current);
        let is_within_limit = self.allows(more);
        self.reached_limit |= !is_within_limit;
        let fits = desired <= limit
            && is_within_limit
            && self.reservation.as_mut().is_none_or(|reservation| reservation.take(more));
        if fits {
            self.memory_bytes += more;
        } else if self.is_shared && more <= LARGE_BYTES {
            // Otherwise the error would reach whichever attempt happens to allocate next.
            wasmtime::bail!("the memory is exhausted");
        }
        Ok(fits)
    }

    fn table_growing(
        &mut self,
        _current: usize,
        desired: usize,
        _maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        Ok(desired <= self.table_elements_max)
    }

    fn instances(&self) -> usize {
        self.core_instances_max
    }
}
