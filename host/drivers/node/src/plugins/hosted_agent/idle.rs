//! The instances that an agent keeps between its work items.

use std::sync::Arc;

use quorate_types::{Digest, Incarnation};
use quorate_wasm::{AgentComponent, AgentInstance, WorkerPool};

use crate::plugins::agent_env::Role;

/// The version, incarnation and role that an instance was started with.
pub(super) type Identity = (Digest, Incarnation, Option<Role>);

/// Idle instances. They are dropped when their identity changes.
#[derive(Default)]
pub(super) struct Idle {
    of: Identity,
    pub(super) instances: Vec<AgentInstance>,
    /// The instances of each version of a worker from source, whether or not they are idle.
    pools: Vec<(Arc<AgentComponent>, Arc<WorkerPool>)>,
}

impl Idle {
    fn switch_to(&mut self, of: &Identity) {
        if self.of != *of {
            *self = Self { of: of.clone(), ..Self::default() };
        }
    }

    pub(super) fn take(&mut self, of: &Identity) -> Option<AgentInstance> {
        self.switch_to(of);
        self.instances.pop()
    }

    /// Takes an instance of one version. Without one, it makes space for a new instance, so that
    /// no more are idle than there are `free_slots`.
    pub(super) fn take_version(
        &mut self,
        of: &Identity,
        component: &Arc<AgentComponent>,
        free_slots: usize,
    ) -> Option<AgentInstance> {
        self.switch_to(of);

        let is_same = |instance: &AgentInstance| Arc::ptr_eq(instance.component(), component);
        if let Some(index) = self.instances.iter().rposition(is_same) {
            return Some(self.instances.remove(index));
        }
        if self.instances.len() > free_slots {
            self.instances.remove(0);
        }
        None
    }

    pub(super) fn give_back(&mut self, of: &Identity, instance: AgentInstance) {
        if self.of == *of {
            self.instances.push(instance);
        }
    }

    /// Returns the pool of one version, which `create` makes at its first use.
    pub(super) fn pool_of(
        &mut self,
        of: &Identity,
        component: &Arc<AgentComponent>,
        create: impl FnOnce() -> Arc<WorkerPool>,
    ) -> Arc<WorkerPool> {
        self.switch_to(of);
        if let Some((_, pool)) = self.pools.iter().find(|(own, _)| Arc::ptr_eq(own, component)) {
            return Arc::clone(pool);
        }

        let pool = create();
        self.pools.push((Arc::clone(component), Arc::clone(&pool)));
        pool
    }

    /// Drops the instances of these versions. Those that have work finish it first.
    pub(super) fn drop_versions(&mut self, versions: &[Digest]) {
        self.instances.retain(|instance| !versions.contains(&instance.component().digest()));
        self.pools.retain(|(component, _pool)| !versions.contains(&component.digest()));
    }

    pub(super) fn count_in_pool_of(&self, component: &AgentComponent) -> usize {
        let shares = |one: &&AgentInstance| one.component().shares_instance_pool(component);
        let pools = self.pools.iter().filter(|(own, _pool)| own.shares_instance_pool(component));

        self.instances.iter().filter(shares).count()
            + pools.map(|(_component, pool)| pool.idle_count()).sum::<usize>()
    }

    /// Drops an instance whose place the component could take. Returns whether there was one.
    pub(super) fn evict_for(&mut self, component: &AgentComponent) -> bool {
        if self.count_in_pool_of(component) == 0 {
            return false;
        }
        self.instances.pop().is_some() || self.pools.iter().any(|(_own, pool)| pool.evict_idle())
    }
}
