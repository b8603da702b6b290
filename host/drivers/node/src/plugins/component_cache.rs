//! A cache of compiled components: those in use, plus the most recently prepared ones. It is
//! bounded because a component with an embedded language runtime is hundreds of megabytes of code.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorate_kernel::PREPARED_CACHE_SIZE;
use quorate_types::Digest;

/// The versions of one slot, the newest last.
pub(crate) struct ComponentCache<T>(Mutex<Vec<(Digest, Arc<T>)>>);

impl<T> Default for ComponentCache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> ComponentCache<T> {
    pub(crate) fn get(&self, digest: &Digest) -> Option<Arc<T>> {
        let versions = self.lock();
        let found = versions.iter().find(|(other, _component)| other == digest);
        found.map(|(_digest, component)| Arc::clone(component))
    }

    pub(crate) fn any(&self, matches: impl Fn(&T) -> bool) -> bool {
        self.lock().iter().any(|(_digest, component)| matches(component))
    }

    /// Adds a version, and evicts those that are neither in use nor recent. Running work finishes
    /// on its own version. The zero digest, the node's initial component, is never evicted.
    pub(crate) fn put(&self, digest: Digest, component: Arc<T>, in_use: &BTreeSet<Digest>) {
        let mut versions = self.lock();
        versions.retain(|(other, _component)| *other != digest);
        versions.push((digest, component));
        // A version that came into use after `in_use` was computed has other references.
        let is_spare = |(digest, component): &(Digest, Arc<T>)| {
            *digest != Digest::default()
                && !in_use.contains(digest)
                && Arc::strong_count(component) == 1
        };
        let spares = versions.iter().filter(|version| is_spare(version)).count();
        let mut gone = spares.saturating_sub(PREPARED_CACHE_SIZE);
        versions.retain(|version| {
            let goes = gone > 0 && is_spare(version);
            gone -= usize::from(goes);
            !goes
        });
    }

    /// Adds a version, and evicts all that are not in use, even if another cache holds them.
    pub(crate) fn replace_unused(
        &self,
        digest: Digest,
        component: Arc<T>,
        in_use: &BTreeSet<Digest>,
    ) {
        let mut versions = self.lock();
        versions.retain(|(other, _component)| *other != digest && in_use.contains(other));
        versions.push((digest, component));
    }

    pub(crate) fn remove(&self, digests: &[Digest]) {
        self.lock().retain(|(digest, _component)| !digests.contains(digest));
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(Digest, Arc<T>)>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_versions_are_evicted() {
        let versions = ComponentCache::default();
        let digest = |number: u32| Digest::of(&number.to_le_bytes());
        let in_use = BTreeSet::from([digest(0), digest(3)]);
        versions.put(Digest::default(), Arc::new(100), &in_use);
        let first = Arc::new(0);
        versions.put(digest(0), Arc::clone(&first), &in_use);
        let second = Arc::new(1);
        versions.put(digest(1), Arc::clone(&second), &in_use);
        versions.put(digest(2), Arc::new(2), &in_use);
        let third = versions.get(&digest(2));
        for number in 3..100 {
            versions.put(digest(number), Arc::new(number), &in_use);
        }
        let stored: Vec<u32> =
            (0..100).filter(|number| versions.get(&digest(*number)).is_some()).collect();
        assert_eq!(stored, [0, 1, 2, 3, 96, 97, 98, 99], "two were held, and two in use");
        drop((second, third));
        versions.put(digest(99), Arc::new(99), &in_use);
        assert!(versions.get(&digest(1)).is_none() && versions.get(&digest(2)).is_none());
        assert!(versions.get(&Digest::default()).is_some(), "the initial version stays");
        assert_eq!(Arc::strong_count(&first), 2);
    }
}
