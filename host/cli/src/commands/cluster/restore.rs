//! `quorate cluster restore` and `recover`: start a new generation in a stopped node's directory.

use std::path::Path;

use anyhow::Context as _;
use quorate_node::disaster_recovery::recover::{
    RecoverError, Survivor, inspect_survivor, recover as recover_dir,
};
use quorate_node::disaster_recovery::restore::{RestoreError, restore as restore_dir};
use quorate_node::disaster_recovery::{CreateDirError, NewGeneration};
use quorate_node::{FileDiskError, NodeConfig};
use tokio::runtime::Runtime;

use crate::args::cluster::{RecoverArgs, RestoreArgs};
use crate::commands::storage::{backup_advice, import_command, missing_lines};
use crate::exit::{Exit, fatal};
use crate::output::progress::Progress;
use crate::output::{Output, Table, comma_list, notice_lines, quote, warn};

fn runtime() -> anyhow::Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(1).enable_all().build().context("cannot start the async runtime")
}

fn server_config(file: &Path) -> anyhow::Result<NodeConfig> {
    let config = NodeConfig::read_with(file, &quorate_node::environment_overrides())?;
    if config.is_worker() {
        let message = format!("{} configures a worker, which stores no shards", file.display());
        return Err(fatal(Exit::Usage, message, "pass a server's config file"));
    }
    Ok(config)
}

pub(crate) fn restore(args: &RestoreArgs, output: Output) -> anyhow::Result<()> {
    let config = server_config(&args.file)?;
    config.check_initial_voters(&args.file)?;
    let progress = Progress::spinner("restoring the backup");
    let restored = runtime()?.block_on(restore_dir(&args.backup, &config, args.generation));
    drop(progress);
    let (reset, contents) = restored.map_err(|error| restore_error(error, args, &config))?;
    warn_of_retired_secret(&reset);
    if reset.has_other_council {
        warn(
            "the backup's decisions were left out, because this node's council has another genesis. \
             To keep them, put the old genesis.toml into council.dir, and restore again",
        );
    }
    if contents.head.cluster != reset.cluster {
        warn(format!(
            "the backup is of cluster `{}`, but this node's cluster is `{}`; the old worker nodes can \
             join only if the names are the same",
            contents.head.cluster, reset.cluster
        ));
    }
    output.item(&reset, |reset| {
        let mut table = reset_table(reset);
        missing_lines(&reset.missing_blobs).into_iter().for_each(|line| table.note(line));
        if !contents.missing.is_empty() {
            let missing = contents.missing.len();
            table.note(format!("{missing} referenced blobs are missing from the backup"));
            table.note(format!("to add them: {}", import_command(&reset.dir)));
        }
        let others = reset.voters.iter().filter(|voter| **voter != reset.node);
        let others: Vec<String> = others.map(ToString::to_string).collect();
        if !others.is_empty() {
            let (others, backup) = (others.join(", "), quote(args.backup.display()));
            let command = format!("quorate cluster restore {backup} -f FILE");
            table.note(format!("on {others}: {command} --generation {}", reset.generation));
        }
        table.note(format!("then: quorate node run -f {}", quote(args.file.display())));
        table
    })
}

pub(crate) fn recover(args: &RecoverArgs, output: Output) -> anyhow::Result<()> {
    let config = server_config(&args.file)?;
    let runtime = runtime()?;
    if !args.accept_loss {
        let survivor = runtime.block_on(inspect_survivor(&config));
        let survivor = survivor.map_err(|error| recover_error(error, &args.file, &config))?;
        output.item(&survivor, survivor_table)?;
        let message = "nothing was changed: recovering from one survivor permanently loses the writes \
         that only other nodes have. For each group, compare TERM and then LAST on every \
         survivor, and choose the most advanced. If different survivors are ahead in \
         different groups, either choice loses data";
        let next =
            format!("quorate cluster recover -f {} --accept-loss", quote(args.file.display()));
        return Err(fatal(Exit::Conflict, message, next));
    }
    let reset = runtime.block_on(recover_dir(&config));
    let reset = reset.map_err(|error| recover_error(error, &args.file, &config))?;
    warn_of_retired_secret(&reset);
    notice_lines(recovery_notices(&reset));
    output.item(&reset, |reset| {
        let mut table = reset_table(reset);
        table.note(format!("then: quorate node run -f {}", quote(args.file.display())));
        table.note("add nodes: quorate cluster member add ID@HOST:PORT --peer PEER_ID".to_owned());
        table.note("make them voters: quorate cluster voters set ID,ID,…".to_owned());
        table
    })
}

/// The other directories may hold the last copies of blobs, so those come before the advice to
/// delete them.
fn recovery_notices(reset: &NewGeneration) -> Vec<String> {
    let NewGeneration { node, generation, dir, missing_blobs, .. } = reset;
    let mut lines = vec![format!(
        "recovered as generation {generation} with {node} as the only voter. Acknowledged writes \
         that are not in its log are lost"
    )];

    let mut condition = "";
    if !missing_blobs.is_empty() {
        lines.extend(missing_lines(missing_blobs));
        lines.push(format!(
            "warning: {node} lacks these blobs, which the other servers' data directories may have. \
             Copy them before you start the node: {}",
            import_command(dir)
        ));
        condition = "once you have copied the blobs, ";
    } else {
        // Until the log records an attachment, it cannot be told from a checksum.
        lines.push(format!(
            "note: if your values mention attachments, {node} may lack the newest. Copy them before \
             you start the node: {}",
            import_command(dir)
        ));
    }

    lines.push(format!(
        "No other node of the previous generation may vote again: {condition}delete their data \
         directories, and add new nodes with new ids"
    ));
    lines
}

fn warn_of_retired_secret(reset: &NewGeneration) {
    if let Some(id) = reset.retired_secret {
        warn(format!(
            "this node has cluster secret {id}, which a rotation has retired, so it would accept the \
             retired admin token. Before you start it, put the current secret into \
             cluster.secret_file, or put the node's keyring back"
        ));
    }
}

fn reset_table(reset: &NewGeneration) -> Table {
    let mut table = Table::fields();
    table.field("node", reset.node);
    table.field("cluster", &reset.cluster);
    table.field("generation", reset.generation);
    table.field("voters", comma_list(&reset.voters));
    for position in &reset.groups {
        let text = format!("index {}, term {}", position.last, position.term);
        table.field(&format!("group {}", position.group), text);
    }
    table.field("data", reset.dir.display());
    if let Some(aside) = &reset.old_dir {
        table.field("previous data", aside.display());
    }
    table
}

fn survivor_table(survivor: &Survivor) -> Table {
    let mut table = Table::new(&["GROUP", "LAST", "TERM", "COMMITTED", "VOTERS"]);
    for group in &survivor.groups {
        table.row([
            group.position.group.to_string(),
            group.position.last.to_string(),
            group.position.term.to_string(),
            group.committed.to_string(),
            comma_list(&group.voters),
        ]);
    }
    let Survivor { node, cluster, generation, dir, .. } = survivor;
    table.note(format!("{node} of `{cluster}`, generation {generation}, in {}", dir.display()));

    missing_lines(&survivor.missing_blobs).into_iter().for_each(|line| table.note(line));
    if !survivor.missing_blobs.is_empty() {
        table.note(format!("to add them: {}", import_command(dir)));
    }
    table
}

fn disk_advice(error: &FileDiskError) -> (Exit, String) {
    match error {
        FileDiskError::InUse { .. } => {
            (Exit::Conflict, "stop the node first; it has the directory open".to_owned())
        }
        FileDiskError::Io { .. } => (
            Exit::NotFound,
            "pass this node's config file, and check that its `data_dir` exists".into(),
        ),
    }
}

fn layout_advice(error: &CreateDirError, config: &NodeConfig) -> (Exit, String) {
    match error {
        CreateDirError::Key(_) => {
            (Exit::Failed, "create the key with `quorate node key KEY_FILE`".to_owned())
        }
        CreateDirError::Mounted { dir } => {
            let dir = dir.display();
            (Exit::Conflict, format!("replace the mount at {dir} by a copy of its content"))
        }
        CreateDirError::Unfinished(_) => (Exit::Conflict, String::new()),
        CreateDirError::Write { .. } => {
            let dir = config.node.data_dir.display();
            (Exit::Failed, format!("check that {dir} is writable, and run the command again"))
        }
    }
}

fn restore_error(error: RestoreError, args: &RestoreArgs, config: &NodeConfig) -> anyhow::Error {
    let dir = quote(config.node.data_dir.display());
    let (exit, next) = match &error {
        RestoreError::Backup(error) => {
            let (exit, next) = backup_advice(error);
            (exit, next.to_owned())
        }
        RestoreError::Corrupt { .. } => {
            (Exit::CheckFailed, format!("quorate storage verify {}", quote(args.backup.display())))
        }
        RestoreError::Shards { backup, .. } => {
            (Exit::Conflict, format!("set `shards = {backup}` in {}", args.file.display()))
        }
        RestoreError::Level { .. } => {
            (Exit::Conflict, "upgrade; see `quorate --version`".to_owned())
        }
        RestoreError::Joins => {
            (Exit::Conflict, format!("quorate node run -f {}", quote(args.file.display())))
        }
        RestoreError::Generation { .. } => {
            (Exit::Usage, "omit --generation on the first node".to_owned())
        }
        RestoreError::OtherBackup { .. } => {
            (Exit::Conflict, format!("quorate storage verify {}", quote(args.backup.display())))
        }
        RestoreError::NotEmpty { files, .. } => {
            // The directory itself may be a mount point, and may hold the keyring.
            let files = files.join(" ");
            let command = format!("(cd {dir} && mv {files} \"$(mktemp -d before.XXXX)\")");
            (Exit::Conflict, format!("stop the cluster, then: {command}"))
        }
        RestoreError::Running { .. } => {
            (Exit::Conflict, "stop all nodes before restoring the backup".to_owned())
        }
        RestoreError::Disk(error) => disk_advice(error),
        RestoreError::CreateDir(error) => layout_advice(error, config),
    };
    with_advice(error.into(), exit, next)
}

fn recover_error(error: RecoverError, file: &Path, config: &NodeConfig) -> anyhow::Error {
    let (exit, next) = match &error {
        RecoverError::Disk(error) => disk_advice(error),
        RecoverError::Foreign { .. } => {
            (Exit::Conflict, "pass the config file of the node that owns the directory".to_owned())
        }
        RecoverError::NoLog { .. } => {
            (Exit::NotFound, "recover from another survivor, or from a backup".to_owned())
        }
        RecoverError::Corrupt { .. } => (
            Exit::CheckFailed,
            format!("quorate storage verify {}", quote(config.node.data_dir.display())),
        ),
        RecoverError::Alone { .. } => {
            (Exit::Conflict, format!("quorate node run -f {}", quote(file.display())))
        }
        RecoverError::CreateDir(error) => layout_advice(error, config),
    };
    with_advice(error.into(), exit, next)
}

fn with_advice(error: anyhow::Error, exit: Exit, next: String) -> anyhow::Error {
    fatal(exit, format!("{error:#}"), next)
}
