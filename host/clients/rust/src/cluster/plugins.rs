//! Client methods for the plugin registry and the audit log.

use quorate_types::access::{AuditDetail, AuditRecord};
use quorate_types::plugin::{AuditEntry, BuiltinPlugins, PluginRegistry, RegistryChange};
use quorate_types::query::Consistency;
use serde::Deserialize;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::tasks::consistency_name;

impl Client {
    /// Reads the trusted publishers and stored plugins.
    pub async fn registry(&self) -> Result<PluginRegistry, ClientError> {
        self.registry_with(Consistency::Linearizable).await
    }

    /// Reads the plugin registry at this consistency level.
    pub async fn registry_with(
        &self,
        consistency: Consistency,
    ) -> Result<PluginRegistry, ClientError> {
        let request = HttpRequest::get(&["v1", "plugins"]);
        self.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Reads the built-in plugins of the node that responds.
    pub async fn builtin_plugins(&self) -> Result<BuiltinPlugins, ClientError> {
        self.send(HttpRequest::get(&["v1", "plugins", "builtin"])).await
    }

    /// Changes the plugin registry. Idempotent.
    pub async fn change_registry(&self, change: &RegistryChange) -> Result<(), ClientError> {
        self.send_discarding(self.once(HttpRequest::post(&["v1", "plugins"]).json(change)?)).await
    }

    /// Lists up to `limit` of the latest audit entries, newest first.
    pub async fn audit(&self, limit: u32) -> Result<Vec<AuditEntry>, ClientError> {
        Ok(self.audit_records(limit).await?.into_iter().map(|record| record.entry).collect())
    }

    /// Like [`Self::audit`], with the name of the token that made each request, if it is known.
    pub async fn audit_records(&self, limit: u32) -> Result<Vec<AuditRecord>, ClientError> {
        Ok(self.audit_details(limit).await?.into_iter().map(|detail| detail.record).collect())
    }

    /// Like [`Self::audit_records`], with the node through which each change came.
    pub async fn audit_details(&self, limit: u32) -> Result<Vec<AuditDetail>, ClientError> {
        #[derive(Deserialize)]
        struct Listed {
            entries: Vec<AuditDetail>,
        }
        let request = HttpRequest::get(&["v1", "audit"]).query("limit", limit);
        let listed: Listed = self.send(request.query("actors", true)).await?;
        Ok(listed.entries)
    }
}
