//! Lets a worker join again with its key and its config: under a new id if it was removed, and
//! under its own if it only knows no current server.

use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

use quorate_types::join::JoinToken;
use quorate_types::member::NodeRole;
use quorate_types::service::BorrowedFuture;
use toml::{Table, Value};

use super::{NodeDirectory, PUBLIC, SetupError, refuse, write};
use crate::config::NodeConfig;
use crate::error::StartError;
use crate::location::is_same;
use crate::network::{JoinCredential, Welcome, check_in, join};
use crate::toml_file;

impl NodeDirectory {
    /// Joins again as the worker that `old` describes, and returns the new config. The worker's
    /// data is only a cache, and is deleted unless it is outside the directory. An interrupted call
    /// can be repeated.
    pub fn rejoin<'a>(
        &'a self,
        old: &'a NodeConfig,
        token: JoinToken,
        was_removed: bool,
        timeout: Duration,
    ) -> BorrowedFuture<'a, Result<NodeConfig, SetupError>> {
        Box::pin(async move {
            let (data, file) = (&old.node.data_dir, self.config_file());
            // Another directory may hold files that are not the node's.
            let own_data = self.dir.join("data");
            let is_own = *data == own_data || (!own_data.is_symlink() && is_same(data, &own_data));
            if was_removed && !is_own && data.join("identity").exists() {
                let data = data.display();
                return refuse(format!(
                    "this worker was removed; to join again, first empty {data}"
                ));
            }
            let (key, own) = (self.key(old)?, old.own_member());
            let credential = JoinCredential::Invitation(token);
            let welcome = join(&credential, &key, &own.name, &own.address, timeout).await?;
            if welcome.role != NodeRole::Worker {
                return refuse(format!(
                    "the join token is for servers, but {} holds a worker; run `quorate cluster \
                     member remove {}`, and use a token from `quorate cluster invite --role worker`",
                    self.dir.display(),
                    welcome.node.0
                ));
            }
            if is_own
                && let Err(error) = fs::remove_dir_all(&own_data)
                && error.kind() != ErrorKind::NotFound
            {
                return Err(
                    StartError::File { file: data.clone(), reason: error.to_string() }.into()
                );
            }
            let table = toml_file::read_text(&file).ok().and_then(|text| text.parse().ok());
            let Some(table) = table.and_then(|table| renumbered(table, &welcome)) else {
                return refuse(format!("{} changed during the join", file.display()));
            };
            write(&file, &table.to_string(), PUBLIC)?;
            tracing::info!(old = %old.id(), new = %welcome.node, "this worker joined again");
            let mut config = self.read()?;
            config.api.listen = old.api.listen;
            check_in(&config, timeout).await?;
            Ok(config)
        })
    }
}

/// Puts the welcome's node id and members into a config file, and keeps its other keys.
fn renumbered(mut file: Table, welcome: &Welcome) -> Option<Table> {
    let node = file.get_mut("node")?.as_table_mut()?;
    node.insert("id".to_owned(), Value::try_from(welcome.node.0).ok()?);
    let members = welcome.members.iter().map(|member| {
        let fields: [(&str, Value); 4] = [
            ("id", member.id.0.cast_signed().into()),
            ("name", member.name.as_str().into()),
            ("peer", member.peer.as_str().into()),
            ("address", member.address.as_str().into()),
        ];
        Value::Table(fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
    });
    file.insert("member".to_owned(), Value::Array(members.collect()));
    Some(file)
}
