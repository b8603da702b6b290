//! Checks the files that a config names, without starting a node or writing anything.

use std::path::Path;

use quorate_types::member::key_of_peer;
use quorate_wasm::builtin;

use super::NodeConfig;
use crate::council::{GENESIS, KEY, read_genesis};
use crate::secrets::read_key;

impl NodeConfig {
    /// Returns the problems with the node's key, peer ids, agents and council files.
    pub fn file_problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        match read_key(&self.node.key_file).map(|key| quorate_transport::peer_id_of(&key)) {
            Ok(peer) if peer == self.own_member().peer => {}
            Ok(peer) => problems.push(format!(
                "the key in node.key_file has the peer id {peer}, but this node's [[member]] has {}",
                self.own_member().peer
            )),
            Err(error) => problems.push(error.to_string()),
        }
        for member in self.members.iter().filter(|member| key_of_peer(&member.peer).is_err()) {
            problems.push(format!("member `{}` has an invalid peer id", member.name));
        }
        for agent in &self.agents {
            let mut found: Vec<String> = agent.grants().err().into_iter().collect();
            if builtin::find(&agent.plugin).is_none()
                && agent.release().is_none()
                && !Path::new(&agent.plugin).is_file()
            {
                found.push(format!("`{}` is neither a built-in plugin nor a file", agent.plugin));
            }
            problems.extend(found.iter().map(|cause| format!("agent `{}`: {cause}", agent.name)));
        }
        if let Some(council) = &self.council {
            problems.extend(read_genesis(&council.dir.join(GENESIS)).err());
            problems.extend(read_key(&council.dir.join(KEY)).err().map(|error| error.to_string()));
        }
        problems.extend(self.oidc.iter().flat_map(|oidc| oidc.file_problems()));
        let dir = &self.node.data_dir;
        if dir.ancestors().find(|path| path.exists()).is_some_and(|path| !path.is_dir()) {
            problems.push(format!("node.data_dir `{}` is not a directory", dir.display()));
        }
        problems
    }
}
