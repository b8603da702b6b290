//! Whose plugins the cluster takes, which it holds, and the audit.

use quorate_types::door::Consistency;
use quorate_types::http::Audit;
use quorate_types::plugin::{AuditEntry, Library, LibraryChange};

use crate::ask::Ask;
use crate::client::Client;
use crate::error::ClientError;
use crate::tasks::consistency_name;

impl Client {
    /// Publishers and plugins.
    pub async fn library(&self) -> Result<Library, ClientError> {
        self.library_as(Consistency::Linearizable).await
    }

    /// The same, as fresh as this says.
    pub async fn library_as(&self, consistency: Consistency) -> Result<Library, ClientError> {
        let ask = Ask::get(&["v1", "plugins"]);
        self.ask(ask.query("consistency", consistency_name(consistency))).await
    }

    /// Changes them. Said again it changes nothing more.
    pub async fn change_library(&self, change: &LibraryChange) -> Result<(), ClientError> {
        self.ask_done(Ask::post(&["v1", "plugins"]).json(change)?).await
    }

    /// The newest entries of the audit, as many at most, the newest first.
    pub async fn audit(&self, most: u32) -> Result<Vec<AuditEntry>, ClientError> {
        let audit: Audit = self.ask(Ask::get(&["v1", "audit"]).query("limit", most)).await?;
        Ok(audit.entries)
    }
}
