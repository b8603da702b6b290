//! `quorate cluster secret`: runs the phases of a rotation, and keeps the saved contexts usable.

use std::path::Path;
use std::time::{Duration, Instant};

use quorate_client::Client;
use quorate_types::parse;
use quorate_types::rotation::{
    NodeProgress, NodeSecrets, Phase, PhaseEntered, Rotation, SecretFile, SecretStatus,
};
use serde::Serialize;

use crate::args::cluster::{ClusterSecretCommand, RotateArgs};
use crate::commands::{Session, or_dash, time_text, timeout};
use crate::context::{Context, store};
use crate::deadline;
use crate::exit::{Exit, fatal};
use crate::output::{Output, Table, comma_list, notice, warn};

/// The wait for the nodes to follow a phase. It outlasts the detection of a crash.
const WAIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const ROTATE: &str = "quorate cluster secret rotate";

/// The result of `rotate`.
#[derive(Serialize)]
struct Rotated<'a> {
    #[serde(flatten)]
    status: &'a SecretStatus,
    #[serde(skip_serializing_if = "Option::is_none")]
    admin_token: Option<&'a str>,
}

impl Session<'_> {
    pub(super) async fn cluster_secret(&self, cmd: &ClusterSecretCommand) -> anyhow::Result<()> {
        let status = self.client.cluster_secret_status().await?;
        let ClusterSecretCommand::Rotate(args) = cmd else {
            self.output.list(&status, &status.nodes, |nodes| rows(nodes, &status))?;
            advise(&status);
            return Ok(());
        };
        let mut run = Run {
            context: Context::find(self.global)?.pinned(),
            client: self.client.clone(),
            request_timeout: timeout(self.global),
            output: self.output,
            known_roots: String::new(),
            secret: None,
            admin_token: None,
            status: SecretStatus::default(),
        };
        run.observe(status)?;
        run.use_servers().await?;
        let done = run.rotate(args).await;
        run.switch_token();
        // The token is shown only once, so a later failure must not hide it.
        if self.output.is_json() && (done.is_ok() || run.admin_token.is_some()) {
            let rotated = Rotated { status: &run.status, admin_token: run.admin_token.as_deref() };
            self.output.emit(&rotated, |_rotated| String::new())?;
        }
        done?;
        run.status.rotation.iter().for_each(|rotation| notice(&describe(rotation)));
        advise(&run.status);
        Ok(())
    }
}

/// One run of `rotate`. Its own credentials change on the way.
struct Run {
    context: Context,
    client: Client,
    request_timeout: Duration,
    output: Output,
    /// Every root certificate that the cluster has reported.
    known_roots: String,
    /// The new secret, if this run has started the rotation.
    secret: Option<String>,
    /// The admin token that replaces the former one, if this run has received it.
    admin_token: Option<String>,
    status: SecretStatus,
}

impl Run {
    fn open(&self) -> Option<&Rotation> {
        self.status.rotation.as_ref().filter(|rotation| rotation.is_open())
    }

    fn servers(&self) -> impl Iterator<Item = &NodeSecrets> {
        self.status.nodes.iter().filter(|node| node.role.is_server())
    }

    /// Keeps the new secret away from the worker nodes in the context.
    async fn use_servers(&mut self) -> anyhow::Result<()> {
        let members = self.client.member_details().await?;
        let workers = members.iter().filter(|it| it.role.is_worker());
        let workers: Vec<_> =
            workers.filter_map(|it| parse::base_url(it.member.api.as_ref()?).ok()).collect();
        if self.context.urls.iter().any(|url| !workers.contains(url)) {
            self.context.urls.retain(|url| !workers.contains(url));
        }
        self.client = self.context.client(self.request_timeout)?;
        self.observe(self.client.cluster_secret_status().await?)?;
        if self.servers().all(|server| server.node != self.status.node) {
            let message = format!("{} is a worker node, which cannot rotate", self.status.node);
            return Err(fatal(Exit::Conflict, message, "pass the address of a server with --url"));
        }
        Ok(())
    }

    async fn rotate(&mut self, args: &RotateArgs) -> anyhow::Result<()> {
        if args.abort {
            return self.enter(Phase::Abort).await;
        }
        if args.phase != Phase::Trust {
            if args.from_file.is_some() {
                let message = "--from-file is for the start of a rotation";
                return Err(fatal(Exit::Usage, message, "leave out --from-file or --phase"));
            }
            return self.enter(args.phase).await;
        }
        if self.open().is_none() || args.from_file.is_some() {
            self.start(args.from_file.as_deref()).await?;
        } else {
            notice(
                "note: a rotation is already open, and its start printed the new admin token. If you \
                 lack that, read admin-token in a server's directory after the phase issue",
            );
        }
        self.settle().await?;
        for phase in [Phase::Issue, Phase::Retire].into_iter().filter(|_phase| args.all) {
            self.enter(phase).await?;
        }
        Ok(())
    }

    async fn start(&mut self, file: Option<&Path>) -> anyhow::Result<()> {
        if self.status.rotation.is_some() && self.open().is_none() {
            self.settle().await?;
        }
        let is_external = |it: &&NodeSecrets| {
            it.report.secret_file.is_some_and(|file| file != SecretFile::Managed)
        };
        let external = comma_list(self.servers().filter(is_external).map(|it| it.node));
        let secret = match file {
            Some(file) => {
                parse::text(&crate::input::secret_bytes(file, "--from-file")?)?.into_owned()
            }
            None if external.is_empty() => quorate_node::new_key(),
            None => {
                return Err(fatal(
                    Exit::Usage,
                    format!(
                        "the secret file of {external} is read-only or outside the node's \
                         directory, so you need a copy of the new secret to update it"
                    ),
                    format!("openssl rand -hex 32 > new-secret && {ROTATE} --from-file new-secret"),
                ));
            }
        };
        let entered = self.client.start_rotation(self.secret.insert(secret)).await?;
        self.adopt(entered)
    }

    async fn enter(&mut self, phase: Phase) -> anyhow::Result<()> {
        let Some(Rotation { new, phase: present, .. }) = self.status.rotation else {
            return Err(fatal(Exit::Conflict, "no rotation is in progress", ROTATE));
        };
        if present < phase && phase != Phase::Abort {
            self.settle().await?;
        }
        let entered = self.client.enter_rotation_phase(new, phase).await?;
        self.adopt(entered)?;
        self.settle().await
    }

    fn adopt(
        &mut self,
        PhaseEntered { rotation, admin_token, .. }: PhaseEntered,
    ) -> anyhow::Result<()> {
        let is_abort = rotation.phase == Phase::Abort;
        self.status.rotation = Some(rotation);
        let Some(token) = admin_token else { return Ok(()) };
        self.admin_token = Some(token.clone());
        if is_abort {
            self.switch_token();
        }
        // Only the token goes to standard output, for use in shell substitutions.
        if !self.output.is_json() {
            self.output.info(&token)?;
        }
        notice("note: this is the admin token to use from now on; store it");
        Ok(())
    }

    /// Replaces the former admin token here and in the saved contexts. An issued token stays.
    fn switch_token(&mut self) {
        let (former, new) = (self.context.token.clone(), &self.admin_token);
        if new.is_none()
            || former == *new
            || former.as_ref().is_none_or(|it| it.starts_with("qtok"))
        {
            return;
        }
        let replace = |context: &mut Context| {
            if context.token == former {
                context.token.clone_from(new);
            }
        };
        replace(&mut self.context);
        update_contexts(replace);
    }

    /// Takes over the cluster's root certificates, which came over a connection that is trusted.
    fn observe(&mut self, status: SecretStatus) -> anyhow::Result<()> {
        if let Some(roots) = &status.ca_pem {
            if !self.known_roots.contains(roots) {
                self.known_roots += roots;
            }
            // A node that is behind still serves a certificate of a root that others have dropped.
            let roots = if status.waiting_for().is_none() { roots } else { &self.known_roots };
            self.context.replace_roots(&self.known_roots, roots);
        }
        self.status = status;
        self.client = self.context.client(self.request_timeout)?;
        Ok(())
    }

    /// Waits until the running nodes have followed the present phase.
    async fn settle(&mut self) -> anyhow::Result<()> {
        let until = Instant::now() + WAIT;
        loop {
            self.client = self.context.client(self.request_timeout)?;
            self.observe(self.client.cluster_secret_status().await?)?;
            match self.status.waiting_for() {
                None => break,
                Some(reason) if Instant::now() >= until || deadline::has_passed() => {
                    let message = format!("the phase has not reached the whole cluster: {reason}");
                    let flags = match self.status.rotation.as_ref().map(|it| it.phase) {
                        Some(Phase::Abort) => "--abort".to_owned(),
                        phase => format!("--phase {}", phase.unwrap_or(Phase::Trust)),
                    };
                    let next =
                        format!("check `quorate cluster secret status`, then: {ROTATE} {flags}");
                    return Err(fatal(Exit::NoQuorum, message, next));
                }
                Some(_reason) => tokio::time::sleep(POLL_INTERVAL).await,
            }
            // The server that got the secret may have failed before another could fetch it.
            if let Some(secret) = &self.secret
                && self
                    .servers()
                    .any(|it| it.node == self.status.node && it.report.problem.is_some())
            {
                self.client.start_rotation(secret).await?;
            }
        }
        if let Some(roots) = &self.status.ca_pem {
            update_contexts(|context| context.replace_roots(&self.known_roots, roots));
        }
        // Only now does every running node accept the new token.
        self.switch_token();
        self.client = self.context.client(self.request_timeout)?;
        Ok(())
    }
}

fn update_contexts(change: impl Fn(&mut Context)) {
    if let Err(error) = store::update_all(change) {
        warn(format!("cannot update the saved contexts: {error:#}"));
    }
}

fn describe(Rotation { phase, old, new, updated, .. }: &Rotation) -> String {
    let effect = match phase {
        Phase::Trust => "nodes accept the old and the new credentials",
        Phase::Issue => "nodes serve certificates of the new root, and accept both admin tokens",
        Phase::Retire => "finished; the old admin token, root and invitations are refused",
        Phase::Abort => "the old secret stays, and the new one is refused",
    };
    format!("secret {old} to {new}, phase {phase} since {}: {effect}", time_text(*updated))
}

/// Prints what the operator has to do next.
fn advise(status: &SecretStatus) {
    let Some(rotation) = &status.rotation else { return };
    let nodes = |filter: fn(&NodeSecrets) -> bool| {
        let nodes = status.nodes.iter().filter(|node| filter(node)).map(|it| it.node);
        Some(comma_list(nodes)).filter(|list| !list.is_empty())
    };
    if let Some(offline) = nodes(|it| it.progress == NodeProgress::Offline) {
        warn(format!("offline: {offline}; a node keeps its old credentials until it catches up"));
    }
    if let Some(own) = nodes(|it| it.report.has_token_file) {
        warn(format!("the admin token of {own} is in api.token_file, and is not replaced"));
    }
    if let Some(outdated) = nodes(|it| it.report.secret_file == Some(SecretFile::Outdated)) {
        warn(format!("the secret file of {outdated} is outdated; put the current secret in it"));
    }
    if let Some(reason) = status.waiting_for() {
        return notice(&format!("next: wait, because {reason}"));
    }
    match rotation.phase {
        Phase::Trust => notice(&format!(
            "next: give every client the new ca.pem from a node's directory, and then run: \
             {ROTATE} --phase issue"
        )),
        Phase::Issue => notice(&format!(
            "next: replace the admin token wherever it is used, and then run: {ROTATE} --phase retire"
        )),
        Phase::Retire => notice(
            "next: give clients ca.pem again, which drops the old root, and keep a copy of a \
             server's secret and keyring with your backups",
        ),
        Phase::Abort => {}
    }
}

fn rows(nodes: &[NodeSecrets], status: &SecretStatus) -> Table {
    let headers = ["NODE", "ROLE", "PROGRESS", "SECRET", "ALSO ACCEPTS", "SECRET FILE", "PROBLEM"];
    let mut table = Table::new(&headers);
    for NodeSecrets { node, role, progress, report, .. } in nodes {
        table.row([
            node.to_string(),
            role.to_string(),
            format!("{progress:?}").to_lowercase(),
            or_dash(report.secrets.map(|it| it.current)),
            or_dash(report.secrets.and_then(|it| it.other)),
            or_dash(report.secret_file.map(|file| format!("{file:?}").to_lowercase())),
            or_dash(report.problem.as_ref()),
        ]);
    }
    status.rotation.iter().for_each(|rotation| table.note(describe(rotation)));
    if status.secrets_to_reencrypt > 0 {
        table.note(format!("agents' secrets under the old key: {}", status.secrets_to_reencrypt));
    }
    table
}
