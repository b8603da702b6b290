//! The released names of renamed types and methods.

use std::time::Duration;

use quorate_types::{PolicyEpoch, council, http, kv, plugin, query, rollout};

use crate::{Client, ClientError, LeaseOptions, StreamSession};

macro_rules! renamed_types {
    ($($old:ident => $new:ident),*) => {$(
        #[doc = concat!("Renamed to [`crate::", stringify!($new), "`].")]
        #[deprecated(note = "renamed; see the aliased type")]
        pub type $old = crate::$new;
    )*};
}

macro_rules! renamed_methods {
    ($owner:ty: $($old:ident => $new:ident($($arg:ident: $type:ty),*) -> $ok:ty;)*) => {
        impl $owner {$(
            #[doc = concat!("Renamed to [`Self::", stringify!($new), "`].")]
            #[deprecated(note = "renamed; see the method's documentation")]
            pub async fn $old(&self, $($arg: $type),*) -> Result<$ok, ClientError> {
                self.$new($($arg),*).await
            }
        )*}
    };
}

renamed_types! {
    Hold => LeaseOptions, Link => StreamSession, LinkLease => SessionLease,
    Observed => HolderStream, PolicyTerms => PolicyOptions, Seen => StreamEvent
}

renamed_methods! { Client:
    amend_council => reconfigure_council(change: &council::ReconfigureRequest)
        -> council::CouncilStatus;
    change_library => change_registry(change: &plugin::RegistryChange) -> ();
    library => registry() -> plugin::PluginRegistry;
    library_as => registry_with(consistency: query::Consistency) -> plugin::PluginRegistry;
    policy_trial => canary_report(slot: &str) -> http::CanaryReport;
    steer_policy => control_rollout(slot: &str, epoch: PolicyEpoch, action: rollout::RolloutAction)
        -> ();
}

renamed_methods! { StreamSession:
    act => execute(namespace: &str, operation: kv::KvOperation) -> kv::OperationResult;
    keep => keep_alive(lease: kv::LeaseId) -> Duration;
    on_seat => lock_op(
        namespace: &str, kind: kv::LockKind, name: &str, lease: kv::LeaseId, op: kv::LockOp
    ) -> kv::LockStatus;
    seat => lock_info(namespace: &str, kind: kv::LockKind, name: &str)
        -> (kv::LockInfo, kv::Revision);
    seats => list_locks(namespace: &str, kind: kv::LockKind, cursor: Option<String>, limit: u32)
        -> kv::LockPage;
}

impl LeaseOptions {
    /// Renamed to [`LeaseOptions::wait_timeout`].
    #[deprecated(note = "renamed to `wait_timeout`")]
    #[must_use]
    pub const fn within(self, wait: Duration) -> Self {
        self.wait_timeout(wait)
    }
}
