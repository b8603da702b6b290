//! Turns the flags that `agent deploy` and `plugin run` share into settings.

use quorate_types::deployment::DeploymentSpec;

use crate::args::instance::InstanceArgs;
use crate::args::strings::to_strings;
use crate::exit::{Exit, fatal};

/// Adds the settings to `spec`.
pub(crate) fn apply(args: &InstanceArgs, spec: &mut DeploymentSpec) -> anyhow::Result<()> {
    let usage = |message: String| fatal(Exit::Usage, message, "");
    spec.args = to_strings(&args.args);
    spec.stream_output = args.stream_output;
    spec.memory_bytes = args.memory;
    spec.success_statuses = args.success_statuses.iter().copied().filter(|it| *it != 0).collect();

    spec.check_instance_settings().map_err(|error| usage(error.to_string()))?;
    Ok(())
}
