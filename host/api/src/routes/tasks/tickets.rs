//! `POST /v1/sessions/{capability}/{name}/tickets`: issues a ticket for a browser.

use std::time::Duration;

use quorate_types::RequestError;
use quorate_types::access::Role;
use quorate_types::service::op;
use quorate_types::ticket::{SessionTicket, TicketClaims, TicketRequest, TicketVerb};

use super::sessions::named;
use crate::server::access::cluster_now;
use crate::server::answer::Json;
use crate::server::{ApiResult, Input};

pub(crate) async fn issue(input: &Input, request: TicketRequest) -> ApiResult<Json<SessionTicket>> {
    let session = named(input)?;
    request.check()?;

    let wanted = cluster_now(&input.api) + Duration::from_millis(request.ttl_ms);
    let token_expires = input.access.token().and_then(|token| token.expires);
    let is_operator = input.access.check_role(Role::Operator, "stopping any turn").is_ok();
    let mut claims = TicketClaims {
        session,
        stops_any_turn: is_operator && request.allow.contains(&TicketVerb::Stop),
        allow: request.allow,
        signals: request.signals,
        expires: token_expires.map_or(wanted, |expires| expires.min(wanted)),
        issuer: input.access.ticket_issuer()?,
    };

    let sign = |claims| input.api.request_raw(op::sign_ticket(claims), input.deadline());
    match sign(claims.clone()).await {
        // A restricted worker node may not speak for an operator.
        Err(RequestError::Denied(_)) if claims.stops_any_turn => {
            claims.stops_any_turn = false;
            Ok(Json(sign(claims).await?))
        }
        signed => Ok(Json(signed?)),
    }
}
