//! `quorate decide` and `quorate bft`: proposes, lists and verifies council decisions.

mod reconfigure;

use std::path::Path;

use anyhow::Context as _;
use quorate_bft::{Decision, Genesis, Members};
use quorate_signing::council::VoteKey;
use quorate_types::council::{CouncilStatus, Decided, Proposal};
use quorate_types::kv::Value;
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::{Digest, cbor};
use serde::Serialize;

use super::{Session, or_dash, timeout};
use crate::args::bft::{BftCommand, DecideArgs};
use crate::args::value::millis;
use crate::exit::{Exit, fatal};
use crate::output::{Output, Table, notice, quote, warn};

/// Longest poll of `bft watch`, milliseconds.
const WATCH_POLL_MS: u64 = 5_000;

impl BftCommand {
    /// Runs the subcommand if it needs no cluster, and otherwise returns `None`.
    pub(crate) fn run_offline(&self, output: Output) -> Option<anyhow::Result<()>> {
        match self {
            Self::Key { file } => Some(key(file, output)),
            Self::Init { file, cluster, members, operators } => {
                let genesis = Genesis {
                    cluster: cluster.to_string(),
                    members: members.clone(),
                    operators: operators.clone(),
                };
                Some(init(file, &genesis, output))
            }
            Self::Verify { certificate, genesis, chain } => {
                Some(verify(certificate, genesis, chain.as_deref(), output))
            }
            Self::Status
            | Self::Ls { .. }
            | Self::Watch { .. }
            | Self::Get { .. }
            | Self::Slot(_)
            | Self::Member(_) => None,
        }
    }
}

#[derive(Serialize)]
struct PublicKey {
    key: VoteKey,
}

fn key(file: &Path, output: Output) -> anyhow::Result<()> {
    output.emit(&PublicKey { key: crate::keys::vote_key(file)? }, |key| key.key.to_string())
}

#[derive(Serialize)]
struct CouncilCreated {
    council: Digest,
    members: usize,
    #[serde(rename = "liars")]
    tolerated: usize,
}

fn init(file: &Path, genesis: &Genesis, output: Output) -> anyhow::Result<()> {
    let members = genesis
        .initial_members()
        .map_err(|error| fatal(Exit::Usage, error.to_string(), "quorate bft init --help"))?;
    if file.exists() {
        let message =
            format!("{} already exists; a genesis file is never overwritten", file.display());
        return Err(fatal(Exit::Conflict, message, "choose another file name"));
    }
    crate::keys::create_parent_dir(file)?;
    std::fs::write(file, toml::to_string(genesis)?)
        .with_context(|| format!("cannot write {}", file.display()))?;
    let members = members.council().members.len();
    let tolerated = quorate_signing::council::byzantine_max(members);
    output.emit(&CouncilCreated { council: genesis.id(), members, tolerated }, |created| {
        let CouncilCreated { council, members, tolerated } = created;
        format!("created council {council} with {members} members; {tolerated} may be Byzantine")
    })
}

#[derive(Serialize)]
struct VerifiedDecision {
    council: Digest,
    epoch: u64,
    height: u64,
    signers: usize,
    decisions: Vec<Decided>,
}

#[derive(Serialize)]
struct Downloaded<'a> {
    height: u64,
    epoch: u64,
    out: &'a Path,
    #[serde(skip_serializing_if = "Option::is_none")]
    chain: Option<&'a Path>,
    decisions: Vec<Decided>,
}

fn verify(
    certificate: &Path,
    genesis: &Path,
    chain: Option<&Path>,
    output: Output,
) -> anyhow::Result<()> {
    let failed = |message: String| {
        let next = "quorate bft get HEIGHT --out CERT --chain CHAIN, then quorate bft verify CERT \
                    --genesis FILE --chain CHAIN";
        fatal(Exit::CheckFailed, message, next)
    };
    let (genesis, members) = read_genesis(genesis)?;
    let decision: Decision =
        cbor::decode_input(&crate::exit::read(certificate, "")?, FRAME_BYTES_MAX).map_err(
            |error| failed(format!("{} is not a certificate: {error}", certificate.display())),
        )?;
    let changes = chain.map(|chain| crate::exit::read(chain, "")).transpose()?.unwrap_or_default();
    let verified = verify_chain(genesis.id(), members, &decision, &changes);
    let verified = verified.map_err(|reason| {
        failed(format!("{reason}; check the genesis file, and that the chain is complete"))
    })?;
    output.item(&verified, |verified| {
        let mut table = rows(&verified.decisions);
        let (signers, council, epoch) =
            (verified.signers, verified.council.short(), verified.epoch);
        table.note(format!("decided by {signers} members of {council} in epoch {epoch}"));
        table
    })
}

/// Verifies a decision against the genesis members and the chain of reconfigurations.
fn verify_chain(
    council: Digest,
    initial: Members,
    decision: &Decision,
    changes: &[u8],
) -> Result<VerifiedDecision, String> {
    let proof = &decision.certificate;
    let members = members_of(initial, proof.epoch, changes)?;
    members.after(decision).map_err(|reason| reason.to_string())?;
    Ok(VerifiedDecision {
        council,
        epoch: proof.epoch,
        height: proof.height,
        signers: proof.signatures.len(),
        decisions: Decided::all(proof.height, &decision.commands()),
    })
}

fn read_genesis(file: &Path) -> anyhow::Result<(Genesis, Members)> {
    quorate_node::council::read_genesis(file).map_err(|reason| fatal(Exit::Usage, reason, ""))
}

/// The members in `epoch`, or in the last earlier epoch that the chain reaches.
fn members_of(initial: Members, epoch: u64, chain: &[u8]) -> Result<Members, String> {
    let (mut members, mut rest) = (initial, chain);
    while !rest.is_empty() && members.council().epoch < epoch {
        let change: Decision = cbor::decode_first(&mut rest)
            .map_err(|error| format!("cannot decode the chain: {error}"))?;
        members = members.after(&change).map_err(|reason| format!("invalid chain: {reason}"))?;
    }
    Ok(members)
}

fn rows(decisions: &[Decided]) -> Table {
    let mut table = Table::new(&["HEIGHT", "POSITION", "TOPIC", "VALUE"]);
    for Decided { height, place, motion } in decisions {
        let value = preview(&motion.value);
        table.row([height.to_string(), place.to_string(), motion.topic.clone(), value]);
    }
    table
}

fn preview(value: &Value) -> String {
    let text = String::from_utf8_lossy(&value.0);
    text.chars().take(60).collect()
}

fn line(decided: &Decided) -> String {
    let Decided { height, place, motion } = decided;
    format!("{height}.{place} {}: {}", motion.topic, preview(&motion.value))
}

impl Session<'_> {
    pub(super) async fn decide(&self, args: &DecideArgs) -> anyhow::Result<()> {
        // Read the file first, so that a bad path does not waste a decision.
        let anchor = args.genesis.as_deref().map(read_genesis).transpose()?;
        if let Some((genesis, _members)) = &anchor {
            let council = self.client.council().await?.council;
            if council != genesis.id() {
                let id = genesis.id();
                let message = format!("the genesis file is for {id}, and the council is {council}");
                let next = "pass this council's genesis file to --genesis";
                return Err(fatal(Exit::Usage, message, next));
            }
        }
        if args.key.as_deref() == Some("") {
            warn("--key is empty, so repeating this command decides again");
        }
        let given = args.key.as_deref().filter(|key| !key.is_empty());
        let key = given.map_or_else(quorate_node::new_key, str::to_owned);
        let value = Value::from(&*args.value);
        let motion = Proposal { topic: args.topic.to_string(), value, key };
        let decided = self.client.decide(&motion).await?;
        let by = match anchor {
            Some(anchor) => {
                format!(" by {} members", self.prove(anchor, &decided, &motion).await?)
            }
            None => String::new(),
        };
        self.output.emit(&decided, |decided| format!("decided at height {}{by}", decided.height))
    }

    /// Verifies a decision from a possibly Byzantine node, and returns the number of signers.
    async fn prove(
        &self,
        (genesis, members): (Genesis, Members),
        decided: &Decided,
        motion: &Proposal,
    ) -> anyhow::Result<usize> {
        let certificate = self.client.decision_proof(decided.height).await?;
        let changes = self.client.council_chain().await?;
        let decision = cbor::decode(&certificate, FRAME_BYTES_MAX).map_err(|err| err.to_string());
        let verified =
            decision.and_then(|decision| verify_chain(genesis.id(), members, &decision, &changes));
        let signers = verified.and_then(|verified| {
            let is_match = decided.motion == *motion && verified.decisions.contains(decided);
            is_match
                .then_some(verified.signers)
                .ok_or_else(|| "it certifies another value".to_owned())
        });
        signers.map_err(|reason| {
            let (height, topic, key) = (decided.height, quote(&motion.topic), quote(&motion.key));
            let message = format!(
                "a node reported a decision at height {height}, but its certificate is \
                 invalid: {reason}"
            );
            let next =
                format!("quorate decide {topic} VALUE --key {key} --genesis FILE --url ANOTHER");
            fatal(Exit::CheckFailed, message, next)
        })
    }

    pub(super) async fn bft(&self, cmd: &BftCommand) -> anyhow::Result<()> {
        match cmd {
            BftCommand::Status => self.council().await,
            BftCommand::Ls { after, topic, limit } => {
                let page =
                    self.client.council_decisions(*after, topic.as_deref(), *limit, 0).await?;
                self.output.list(&page, &page.decisions, rows)
            }
            BftCommand::Watch { after, topic } => {
                self.watch_decisions(*after, topic.as_deref()).await
            }
            BftCommand::Get { height, out, chain } => {
                self.download(*height, out, chain.as_deref()).await
            }
            BftCommand::Member(cmd) => self.change_members(cmd).await,
            BftCommand::Slot(args) => self.change_slot(args).await,
            BftCommand::Key { .. } | BftCommand::Init { .. } | BftCommand::Verify { .. } => {
                unreachable!("these subcommands run offline")
            }
        }
    }

    async fn download(&self, height: u64, out: &Path, chain: Option<&Path>) -> anyhow::Result<()> {
        let write = |file: &Path, bytes: &[u8]| {
            std::fs::write(file, bytes).with_context(|| format!("cannot write {}", file.display()))
        };
        let proof = self.client.decision_proof(height).await?;
        let decision: Decision = cbor::decode(&proof, FRAME_BYTES_MAX)?;
        write(out, &proof)?;
        if let Some(chain) = chain {
            write(chain, &self.client.council_chain().await?)?;
        }
        let epoch = decision.certificate.epoch;
        if self.output.is_json() {
            let decisions = Decided::all(height, &decision.commands());
            let saved = Downloaded { height, epoch, out, chain, decisions };
            self.output.item(&saved, |_| Table::fields())?;
        }
        let out = quote(out.display());
        let verify = format!("next: quorate bft verify {out} --genesis FILE");
        match chain {
            Some(chain) => notice(&format!("{verify} --chain {}", quote(chain.display()))),
            None if epoch == 0 => notice(&verify),
            None => {
                notice(
                    "note: the council was reconfigured before this height, so verification needs the chain",
                );
                notice(&format!("next: quorate bft get {height} --out {out} --chain FILE"));
            }
        }
        Ok(())
    }

    async fn watch_decisions(&self, after: Option<u64>, topic: Option<&str>) -> anyhow::Result<()> {
        let mut after = match after {
            Some(after) => after,
            None => self.client.council().await?.height,
        };
        let wait_ms = millis(timeout(self.global) / 2).min(WATCH_POLL_MS);
        loop {
            let page = self.client.council_decisions(after, topic, 1_000, wait_ms).await?;
            page.decisions.iter().try_for_each(|decided| self.output.follow(decided, line))?;
            after = page.after;
        }
    }

    async fn council(&self) -> anyhow::Result<()> {
        self.print_council(&self.client.council().await?)?;
        self.versions().await.pins().for_each(|(_, line)| notice(&line));
        Ok(())
    }

    pub(super) fn print_council(&self, status: &CouncilStatus) -> anyhow::Result<()> {
        self.output.item(status, |status| {
            let mut table = Table::new(&["INDEX", "NODE", "KEY", "EQUIVOCATED AT"]);
            for (index, member) in status.members.iter().enumerate() {
                let evidence = status.liars.iter().find(|proof| proof.key == member.key);
                table.row([
                    index.to_string(),
                    or_dash(member.node),
                    member.key.to_string(),
                    or_dash(evidence.map(|proof| proof.height)),
                ]);
            }
            table.note(format!(
                "epoch {}, {} heights decided; this node {}",
                status.epoch,
                status.height,
                match (&status.seat, &status.barred) {
                    (Some(index), _) => format!("votes as member {index}"),
                    (None, Some(reason)) => format!("does not vote: {reason}"),
                    (None, None) => "follows without voting".to_owned(),
                }
            ));
            table
        })
    }
}
