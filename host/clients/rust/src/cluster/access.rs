//! Client methods for API tokens and for invitations to join the cluster. They need the admin role.

use std::time::Duration;

use quorate_types::access::{InvitationInfo, Role, TokenDetail, TokenInfo};
use quorate_types::http::{Invitations, Issued, IssuedInvitation, IssuedToken, Tokens};
use quorate_types::restriction::{Restriction, WithRestriction};
use reqwest::Method;
use serde_json::json;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;

impl Client {
    /// Creates a token, limited to `namespaces` unless that is empty. The cluster stores only the
    /// token's hash, so this response is the only place where its secret appears.
    ///
    /// ```no_run
    /// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
    /// use quorate_types::access::Role;
    /// let issued = client.create_token("ci", Role::Worker, &["builds".to_owned()], None).await?;
    /// let options = quorate_client::ClientOptions::new(["https://node-1:7400".to_owned()], Some(issued.token));
    /// # Ok(()) }
    /// ```
    pub async fn create_token(
        &self,
        name: &str,
        role: Role,
        namespaces: &[String],
        ttl: Option<Duration>,
    ) -> Result<IssuedToken, ClientError> {
        let body = json!({ "name": name, "role": role, "namespaces": namespaces, "ttl_ms": ttl.map(millis) });
        self.send(self.once(HttpRequest::post(&["v1", "tokens"]).json(&body)?)).await
    }

    /// Creates a token that may take backups and nothing else.
    pub async fn create_backup_token(
        &self,
        name: &str,
        ttl: Option<Duration>,
    ) -> Result<Issued<TokenDetail>, ClientError> {
        let body = json!({ "name": name, "backup_only": true, "ttl_ms": ttl.map(millis) });
        self.send(self.once(HttpRequest::post(&["v1", "tokens"]).json(&body)?)).await
    }

    /// Creates a token that may read metrics and nothing else.
    pub async fn create_metrics_token(
        &self,
        name: &str,
        ttl: Option<Duration>,
    ) -> Result<Issued<TokenDetail>, ClientError> {
        let body = json!({ "name": name, "metrics_only": true, "ttl_ms": ttl.map(millis) });
        self.send(self.once(HttpRequest::post(&["v1", "tokens"]).json(&body)?)).await
    }

    /// Creates a token that may call `capabilities` and do nothing else, limited to `namespaces`
    /// unless that is empty.
    pub async fn create_call_token(
        &self,
        name: &str,
        capabilities: &[String],
        namespaces: &[String],
        ttl: Option<Duration>,
    ) -> Result<Issued<TokenDetail>, ClientError> {
        let body = json!({
            "name": name,
            "call_only": capabilities,
            "namespaces": namespaces,
            "ttl_ms": ttl.map(millis),
        });
        self.send(self.once(HttpRequest::post(&["v1", "tokens"]).json(&body)?)).await
    }

    /// Lists the tokens, without their secrets.
    pub async fn tokens(&self) -> Result<Vec<TokenInfo>, ClientError> {
        Ok(self.token_details().await?.into_iter().map(|token| token.info).collect())
    }

    /// Like [`Self::tokens`], and tells which tokens are restricted to backups, calls or metrics.
    pub async fn token_details(&self) -> Result<Vec<TokenDetail>, ClientError> {
        Ok(self.send::<Tokens>(HttpRequest::get(&["v1", "tokens"])).await?.tokens)
    }

    /// Revokes a token, which also ends its open streams.
    pub async fn revoke_token(&self, name: &str) -> Result<(), ClientError> {
        let request = HttpRequest::new(Method::DELETE, &["v1", "tokens", name]);
        self.send_discarding(self.once(request)).await
    }

    /// Creates a join token that admits up to `uses` servers within `ttl`.
    pub async fn invite(&self, uses: u32, ttl: Duration) -> Result<IssuedInvitation, ClientError> {
        let body = json!({ "uses": uses, "ttl_ms": millis(ttl) });
        self.send(self.once(HttpRequest::post(&["v1", "cluster", "invitations"]).json(&body)?))
            .await
    }

    /// Creates a join token that admits up to `uses` worker nodes within `ttl`. They have the rights
    /// of a `worker` token in all namespaces.
    pub async fn invite_workers(
        &self,
        uses: u32,
        ttl: Duration,
    ) -> Result<IssuedInvitation, ClientError> {
        self.invite_restricted(uses, ttl, &Restriction::default()).await
    }

    /// Like [`Self::invite_workers`], for worker nodes with an administrator's rights.
    pub async fn invite_unrestricted(
        &self,
        uses: u32,
        ttl: Duration,
    ) -> Result<IssuedInvitation, ClientError> {
        let body =
            json!({ "uses": uses, "ttl_ms": millis(ttl), "role": "worker", "unrestricted": true });
        let request = HttpRequest::post(&["v1", "cluster", "invitations"]).json(&body)?;
        self.send(self.once(request)).await
    }

    /// Like [`Self::invite_workers`], for worker nodes with this restriction.
    pub async fn invite_restricted(
        &self,
        uses: u32,
        ttl: Duration,
        restriction: &Restriction,
    ) -> Result<IssuedInvitation, ClientError> {
        let body = json!({ "uses": uses, "ttl_ms": millis(ttl), "role": "worker", "restriction": restriction });
        let request = HttpRequest::post(&["v1", "cluster", "invitations"]).json(&body)?;
        self.send(self.once(request)).await
    }

    /// Lists the invitations, without their secrets.
    pub async fn invitations(&self) -> Result<Vec<InvitationInfo>, ClientError> {
        Ok(self.invitations_with_restrictions().await?.into_iter().map(|it| it.record).collect())
    }

    /// Like [`Self::invitations`], with the restriction of each.
    pub async fn invitations_with_restrictions(
        &self,
    ) -> Result<Vec<WithRestriction<InvitationInfo>>, ClientError> {
        let request = HttpRequest::get(&["v1", "cluster", "invitations"]);
        Ok(self.send::<Invitations>(request).await?.invitations)
    }

    /// Revokes an invitation. Nodes that have joined with it remain members.
    pub async fn revoke_invitation(&self, id: &str) -> Result<(), ClientError> {
        let request = HttpRequest::new(Method::DELETE, &["v1", "cluster", "invitations", id]);
        self.send_discarding(self.once(request)).await
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
