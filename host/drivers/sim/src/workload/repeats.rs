//! The idempotency workload. A client sends one registration under one key to several nodes, with
//! pauses in which leaders change and snapshots are taken. Executing the registration twice would
//! show as a second incarnation.

use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use quorate_types::idempotency::Idempotency;
use quorate_types::rng::Rng;
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::{Digest, Reply, Request, RequestError};

use super::workers::external_spec;
use super::{Api, TIMEOUT_MS};
use crate::invariant::Invariant;
use crate::runtime::SimRuntime;

const SENDS: usize = 5;

pub(super) async fn run(api: Api, mut rng: Rng) {
    let mut count = 0_u64;
    while !api.is_over() {
        count += 1;
        let key = |body: &[u8]| {
            Idempotency::new(NAMESPACE_DEFAULT, &format!("repeat-{count}"), Digest::of(body))
        };
        let mut first = None;
        for _ in 0..SENDS {
            SimRuntime::sleep(Duration::from_millis(rng.below(4_000))).await;
            let is_other = first.is_some() && rng.bernoulli(250_000);
            let sent = key(if is_other { b"other" } else { b"same" });
            let Some(answer) = register(&api, &mut rng, sent).await else { continue };
            let expected = if is_other {
                matches!(answer, Err(RequestError::Conflict(_)))
            } else {
                first.as_ref().is_none_or(|first| answer.as_ref() == Ok(first))
            };
            if !expected {
                let message = format!(
                    "key repeat-{count} was answered with {first:?}, and then with {answer:?}"
                );
                api.world().report(Invariant::Idempotency, message);
            }
            api.world().count(|stats| stats.repeats += u64::from(first.is_some()));
            first = first.or(answer.ok());
        }
    }
}

/// Returns the answer of a node that honours keys, unless the outcome is unknown.
async fn register(
    api: &Api,
    rng: &mut Rng,
    key: Idempotency,
) -> Option<Result<Reply, RequestError>> {
    let endpoint = api.any(rng)?;
    let register = Request::Register(external_spec("repeated", endpoint.node, &[], 1));
    let answer = api
        .request(&endpoint, "repeat", Request::Keyed(key, Box::new(register)), TIMEOUT_MS)
        .await?;
    matches!(answer, Ok(_) | Err(RequestError::Conflict(_))).then_some(answer)
}
