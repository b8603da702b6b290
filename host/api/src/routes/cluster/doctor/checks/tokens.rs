//! The check of API tokens' expiry.

use quorate_types::Time;
use quorate_types::access::TokenInfo;
use quorate_types::doctor::Finding;

use super::duration_text;
use super::work::word;

const DAY_MS: u64 = 86_400_000;
/// The same warning period as for a certificate.
const BEFORE_MS: u64 = 14 * DAY_MS;
/// An expired token is reported for this long, because it may explain an outage.
const AFTER_MS: u64 = DAY_MS;

/// The findings are notices, because a token may be meant to expire.
pub(super) fn check(tokens: &[TokenInfo], now: Time) -> impl Iterator<Item = Finding> {
    let now = now.as_millis();
    let reported = now.saturating_sub(AFTER_MS)..=now + BEFORE_MS;
    let expiries = tokens.iter().filter_map(|it| Some((it.expires?.as_millis(), &it.name)));
    let mut due: Vec<_> = expiries.filter(|(expiry, _name)| reported.contains(expiry)).collect();

    // A diagnosis lists only the first findings of a check.
    due.sort_by_key(|(expiry, _name)| expiry.abs_diff(now));

    due.into_iter().map(move |(expiry, name)| {
        let distance = duration_text(expiry.abs_diff(now));
        let (check, summary) = if expiry > now {
            ("token-expiry", format!("token `{name}` expires in {distance}"))
        } else {
            ("token-expired", format!("token `{name}` expired {distance} ago"))
        };
        let cause = "the token has a TTL, after which its clients get 401";
        let repair = format!(
            "give its clients a new one from `quorate token create`, and then run \
             `quorate token revoke {}`",
            word(name)
        );
        Finding::new(check, summary, cause, repair).notice_if(true)
    })
}
