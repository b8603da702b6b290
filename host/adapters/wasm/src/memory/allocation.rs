//! Chooses how an engine allocates instances, within the process's address space and limits.
//!
//! The fastest code has no bounds checks, and needs 4 GiB of address space for each linear memory.
//! An instance pool reserves that space in advance, and also maps its stacks and tables, which
//! count against `ulimit -d`.

use rustix::process::{Resource, getrlimit};

use crate::limits::{AGENT_STACK_BYTES, ShapeLimits};

/// The address space of one linear memory without bounds checks: 4 GiB and its guard regions.
const MEMORY_SPACE_BYTES: u64 = (4 << 30) + (64 << 20);

/// An upper bound on the size of a pooled stack.
const STACK_BYTES: u64 = AGENT_STACK_BYTES as u64 + (1 << 20);

/// A node has four engines, which together may use half of a limit.
const SHARES: u64 = 8;

/// The way in which an engine provides memory to its instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Allocation {
    /// A pool for the maximum number of instances is reserved in advance.
    Pooled,
    /// Each instance reserves its address space when it is created.
    OnDemand,
    /// Each instance maps little more than it uses, and its code checks bounds.
    Compact,
}

/// The limits of this process, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProcessLimits {
    address_space: u64,
    data: u64,
}

impl ProcessLimits {
    pub(crate) fn current() -> Self {
        let limit = |resource| getrlimit(resource).current.unwrap_or(u64::MAX);
        let address_space = limit(Resource::As).min(kernel_address_space());
        Self { address_space, data: limit(Resource::Data) }
    }

    /// Returns the fastest allocation with which all instances of `shape` fit.
    pub(crate) fn allocation(self, shape: &ShapeLimits) -> Allocation {
        let instances = u64::from(shape.instances_max);
        let space = instances * u64::from(shape.memories_max) * MEMORY_SPACE_BYTES;
        let tables = u64::from(shape.tables_max) * u64::from(shape.table_elements_max) * 8;
        if space > self.address_space / SHARES {
            Allocation::Compact
        } else if shape.pooled && instances * (tables + STACK_BYTES) <= self.data / SHARES {
            Allocation::Pooled
        } else {
            Allocation::OnDemand
        }
    }
}

/// Estimates the size of the user address space, which is 512 GiB on a 39-bit kernel. Linux places
/// stacks near its top.
fn kernel_address_space() -> u64 {
    let local = 0_u8;
    let address = std::hint::black_box(&raw const local).addr() as u64;
    if cfg!(target_os = "linux") { address.next_power_of_two() } else { u64::MAX }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::AgentLimits;

    #[test]
    fn allocation_follows_limits_and_pool_size() {
        let of = |address_space, data, slots| {
            ProcessLimits { address_space, data }
                .allocation(&AgentLimits::hot().for_slots(slots).shape)
        };
        assert_eq!(of(1 << 47, u64::MAX, 1_092), Allocation::Pooled);
        assert_eq!(of(1 << 47, 3 << 30, 1_092), Allocation::OnDemand);
        assert_eq!(of(1 << 47, 3 << 30, 8), Allocation::Pooled);
        assert_eq!(of(1 << 42, u64::MAX, 1_092), Allocation::Compact);
        assert_eq!(of(1 << 42, u64::MAX, 16), Allocation::Pooled);
        assert_eq!(of(512 << 30, u64::MAX, 0), Allocation::Compact);
    }
}
