//! Client methods that rotate the cluster secret.

use quorate_types::rotation::{
    NewClusterSecret, NewPhase, Phase, PhaseEntered, SecretId, SecretStatus,
};
use reqwest::Method;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;

const PATH: [&str; 3] = ["v1", "cluster", "secret"];

impl Client {
    /// Reads the rotation of the cluster secret, each node's progress, and the root certificates.
    pub async fn cluster_secret_status(&self) -> Result<SecretStatus, ClientError> {
        self.send(HttpRequest::get(&PATH)).await
    }

    /// Starts a rotation to this secret, and returns the new admin token. Only a server accepts
    /// this. A repeat with the same secret changes nothing.
    pub async fn start_rotation(&self, secret: &str) -> Result<PhaseEntered, ClientError> {
        let body = NewClusterSecret { secret: secret.to_owned() };
        self.send(self.once(HttpRequest::post(&PATH).json(&body)?)).await
    }

    /// Moves the rotation to the secret `new` on to its next phase, or aborts it. The next phase is
    /// refused while [`SecretStatus::waiting_for`] gives a reason.
    pub async fn enter_rotation_phase(
        &self,
        new: SecretId,
        phase: Phase,
    ) -> Result<PhaseEntered, ClientError> {
        let request = HttpRequest::new(Method::PUT, &["v1", "cluster", "secret", "phase"]);
        self.send(self.once(request.json(&NewPhase { new, phase })?)).await
    }
}
