//! Turns the flags that `agent deploy` and `plugin run` share into settings.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_node::archive;
use quorate_types::Digest;
use quorate_types::deployment::{DeploymentSpec, Mount};

use crate::args::instance::{InstanceArgs, MountArg};
use crate::args::strings::to_strings;
use crate::exit::{Exit, fatal};

/// Adds the settings to `spec`, and returns the blobs of the mounts.
pub(crate) fn apply(
    args: &InstanceArgs,
    spec: &mut DeploymentSpec,
) -> anyhow::Result<BTreeMap<Digest, Bytes>> {
    let usage = |message: String| fatal(Exit::Usage, message, "");
    spec.args = to_strings(&args.args);
    spec.stream_output = args.stream_output;
    spec.tmp_bytes = args.tmp_size;
    spec.memory_bytes = args.memory;
    spec.success_statuses = args.success_statuses.iter().copied().filter(|it| *it != 0).collect();

    let mut archives = BTreeMap::new();
    for MountArg { folder, path, is_writable } in &args.mounts {
        let archive = archive::pack(folder)
            .map_err(|error| usage(format!("cannot mount {}: {error}", folder.display())))?;
        let digest = Digest::of(&archive);
        if spec.mounts.insert(path.clone(), Mount::new(digest, *is_writable)).is_some() {
            return Err(usage(format!("--mount names the path {path} twice")));
        }
        archives.insert(digest, archive.into());
    }

    spec.check_instance_settings().map_err(|error| usage(error.to_string()))?;
    Ok(archives)
}
