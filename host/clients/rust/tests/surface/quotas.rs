//! The items for fairness keys, quotas, caps and the overlap rule of schedules.

use std::fmt::{Debug, Display};
use std::str::FromStr;
use std::time::Duration;

use quorate_client::{Client, ClientError};
use quorate_types::query::Consistency;
use quorate_types::queue::ScopedName;
use quorate_types::quota::{Quota, QuotaList, QuotaUsage, QuotaView, Rate, StoredAmounts};
use quorate_types::schedule::{Overlap, ScheduleSpec, ScheduleView};
use quorate_types::{RequestError, TaskSpec};

use crate::Serde;

type Combine = fn(Option<u64>, Option<u64>) -> Option<u64>;

traits! {
    [Clone + Debug + Default + Eq + Serde + Send + Sync] Quota, QuotaList, QuotaView;
    [Copy + Debug + Default + Eq + Serde + Send + Sync] Overlap, QuotaUsage, StoredAmounts;
    [Copy + Debug + Display + Eq + FromStr + Into<String> + Serde + Send + Sync + TryFrom<String>]
        Rate;
}

fields! {
    Quota {
        queue: Option<String>, key: Option<String>, running: Option<u64>, waiting: Option<u64>,
        rate: Option<Rate>, burst: Option<u64>, ordered: bool, weight: Option<u32>,
        stored: StoredAmounts
    }
    QuotaList { quotas: Vec<QuotaView>, stale: bool }
    QuotaUsage { running: u64, waiting: u64, stored: StoredAmounts }
    QuotaView { namespace: String, name: String, quota: Quota, usage: QuotaUsage }
    StoredAmounts {
        keys: Option<u64>, key_bytes: Option<u64>, leases: Option<u64>, locks: Option<u64>,
        idempotency_keys: Option<u64>, schedules: Option<u64>, swarms: Option<u64>
    }
}

variants! {
    Overlap { Allow {}, Skip {}, Queue {}, Cancel {} }
}

functions! {
    fn Overlap::from_name(&str) -> Option<Overlap>;
    fn Quota::check(&Quota) -> Result<(), RequestError>;
    fn Quota::effective_burst(&Quota) -> u64;
    fn QuotaView::new(ScopedName, Quota) -> QuotaView;
    fn ScheduleSpec::overlap(&ScheduleSpec) -> Overlap;
    fn ScheduleSpec::warnings(&ScheduleSpec) -> Vec<String>;
    fn ScheduleSpec::with_overlap(ScheduleSpec, Overlap) -> ScheduleSpec;
    fn ScheduleView::overlap(&ScheduleView) -> Overlap;
    fn StoredAmounts::is_empty(&StoredAmounts) -> bool;
    fn StoredAmounts::zip(StoredAmounts, StoredAmounts, Combine) -> StoredAmounts;
    fn TaskSpec::fairness_key(&TaskSpec) -> Option<&str>;
    fn TaskSpec::with_fairness_key(TaskSpec, &str) -> TaskSpec;
}

functions! {
    const fn Overlap::name(Overlap) -> &'static str;
    const fn Quota::is_for_namespace(&Quota) -> bool;
    const fn QuotaList::new(Vec<QuotaView>, bool) -> QuotaList;
    const fn Rate::count(Rate) -> u64;
    const fn Rate::period(Rate) -> Duration;
    const fn StoredAmounts::amounts(&StoredAmounts) -> [(&'static str, Option<u64>); 7];
}

functions! {
    async fn Client::quota(&Client, &ScopedName, Consistency) -> Result<QuotaView, ClientError>;
    async fn Client::quotas(&Client, &str, Consistency) -> Result<QuotaList, ClientError>;
    async fn Client::remove_quota(&Client, &ScopedName) -> Result<(), ClientError>;
    async fn Client::set_quota(&Client, &ScopedName, &Quota) -> Result<(), ClientError>;
}

const _: [Overlap; 4] = Overlap::ALL;
