//! `quorate bft member` and `quorate bft slot`: council reconfiguration and policy pins.
//!
//! A quorum of operators signs each change. They can sign one after another on different machines,
//! passing the signatures along in `--signature`.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_bft::{Authorization, Change, Decision, Members, Reconfiguration, ReconfigureError};
use quorate_client::{ClientError, PolicySource};
use quorate_signing::council::{CertificateError, Signed, Signer};
use quorate_types::council::{ApplyDecision, CouncilStatus, PolicyPin, ReconfigureRequest};
use quorate_types::kv::Value;
use quorate_types::limits::FRAME_BYTES_MAX;
use quorate_types::plugin::{AGENT_SLOT_PREFIX, RegistryChange};
use quorate_types::problem::ProblemKind;
use quorate_types::{Digest, cbor};

use super::{members_of, read_genesis};
use crate::args::bft::{AuthArgs, BftMemberCommand, PinArgs};
use crate::args::policy::Slot;
use crate::commands::{Session, timeout};
use crate::exit::{Exit, fatal};
use crate::output::{notice, quote};

/// Interval between polls of a node that has not seen a decision yet.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A requested change, its authorisation, and the arguments with which another operator repeats it.
struct ChangeRequest<'a> {
    change: Change,
    auth: &'a AuthArgs,
    argv: String,
}

impl BftMemberCommand {
    fn request(&self) -> ChangeRequest<'_> {
        let (change, auth, argv) = match self {
            Self::Admit { key, auth } => (Change::Admit(*key), auth, format!("admit {key}")),
            Self::Evict { key, auth } => (Change::Evict(*key), auth, format!("evict {key}")),
            Self::Replace { old, new, auth } => {
                (Change::Replace(*old, *new), auth, format!("replace {old} {new}"))
            }
        };
        ChangeRequest { change, auth, argv: format!("member {argv}") }
    }
}

impl Session<'_> {
    pub(crate) async fn change_members(&self, cmd: &BftMemberCommand) -> anyhow::Result<()> {
        self.reconfigure(cmd.request()).await
    }

    pub(crate) async fn change_slot(&self, args: &PinArgs) -> anyhow::Result<()> {
        let PinArgs { slot, pin, config, unpin, auth } = args;
        if *unpin && !config.is_empty() {
            return Err(fatal(Exit::Usage, "--unpin takes no --config", "remove --config"));
        }
        let config = &config.to_string();
        let is_valid = match slot {
            Slot::Balancer | Slot::Failure => true,
            Slot::Other(name) => name.starts_with(AGENT_SLOT_PREFIX) && config.is_empty(),
        };
        let slot: &str = slot;
        if !is_valid {
            let message = format!(
                "invalid slot or --config: the slots are balancer, failure and {AGENT_SLOT_PREFIX}NAME, and \
                 agent slots take no configuration"
            );
            return Err(fatal(Exit::Usage, message, "quorate policy ls"));
        }
        let flag =
            if config.is_empty() { String::new() } else { format!(" --config {}", quote(config)) };
        let (component, argv) = match pin {
            Some(policy) => {
                let component = self.digest_of(policy).await?;
                (Some(component), format!("slot {} --pin {}{flag}", quote(slot), quote(policy)))
            }
            None => (None, format!("slot {} --unpin", quote(slot))),
        };
        let mandate = PolicyPin { slot: slot.to_owned(), component, config: config.clone() };
        self.reconfigure(ChangeRequest { change: Change::Pin(mandate), auth, argv }).await?;
        let state = pin.as_ref().map_or("unpinned".to_owned(), |policy| {
            let (policy, slot) = (quote(policy), quote(slot));
            format!("pinned; to activate it: quorate policy apply {policy} --slot {slot}{flag}")
        });
        notice(&format!("note: slot {slot} is {state}"));
        Ok(())
    }

    async fn digest_of(&self, policy: &str) -> anyhow::Result<Digest> {
        Ok(match self.source_of(policy, None).await? {
            PolicySource::Component(component, _name) => Digest::of(&component),
            PolicySource::Blob(digest, _name) => digest,
            PolicySource::Builtin(name) => {
                let builtin = quorate_node::builtin_policies().find(|(known, _)| *known == name);
                let (_name, component) = builtin.ok_or_else(|| {
                    let message = format!("unknown built-in policy `{name}`");
                    let known: Vec<&str> =
                        quorate_node::builtin_policies().map(|(known, _)| known).collect();
                    fatal(Exit::NotFound, message, quorate_api::unknown(&name, &known))
                })?;
                Digest::of(component)
            }
        })
    }

    async fn reconfigure(&self, request: ChangeRequest<'_>) -> anyhow::Result<()> {
        let has_council = self.client.registry().await?.council.is_some();
        if has_council {
            // An earlier command may have been interrupted before it forwarded its decision.
            self.sync_cluster(&self.client.council().await?, &[]).await?;
        }
        let (authorization, genesis) = match &request.auth.genesis {
            Some(file) => {
                let (genesis, initial) = read_genesis(file)?;
                let chain = self.client.council_chain().await?;
                let members = members_of(initial, u64::MAX, &chain).map_err(|reason| {
                    fatal(Exit::CheckFailed, reason, "try another node with --url URL")
                })?;
                (collect_signatures(&members, &request)?, cbor::encode(&genesis))
            }
            None => (self.equivocation_proof(&request.change).await?, Vec::new()),
        };
        let is_for_cluster = matches!(request.change, Change::Pin(_));
        let amendment = Reconfiguration { change: request.change, authorization };
        let amendment = Value(cbor::encode(&amendment).into());
        let status = self.client.reconfigure_council(&ReconfigureRequest { amendment }).await?;
        if has_council || is_for_cluster {
            self.sync_cluster(&status, &genesis).await?;
        }
        self.print_council(&status)
    }

    /// Forwards the council's reconfigurations to the cluster in order, the genesis with the first.
    async fn sync_cluster(&self, status: &CouncilStatus, genesis: &[u8]) -> anyhow::Result<()> {
        let deadline = Instant::now() + timeout(self.global);
        while Instant::now() < deadline {
            let followed = self.client.registry().await?.council;
            if let Some(other) = followed.as_ref().filter(|ours| ours.council != status.council) {
                let (followed, own) = (other.council.short(), status.council.short());
                let message = format!("the cluster follows council {followed}, not {own}");
                let next = "use that council; only `quorate cluster recover` or `restore` \
                 resets the choice";
                return Err(fatal(Exit::Conflict, message, next));
            }
            let known = followed.map_or(0, |followed| followed.epoch);
            if known >= status.epoch {
                return Ok(());
            }
            let Some(change) = next_change(&self.client.council_chain().await?, known)? else {
                // The responding node has not seen the decision yet.
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let genesis = Value(genesis.to_vec().into());
            let forward = ApplyDecision { genesis, decision: Value(cbor::encode(&change).into()) };
            match self.client.change_registry(&RegistryChange::Heed(forward)).await {
                // Another client forwarded the change first, or the request was retried.
                Err(ClientError::Refused(problem)) if problem.kind == ProblemKind::Conflict => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                result => result?,
            }
        }
        let message = "the council decided the change, but forwarding it to the cluster timed out";
        let next = "the next `quorate bft member` or `quorate bft slot` command forwards it too";
        Err(fatal(Exit::NoQuorum, message, next))
    }

    /// Authorises an eviction with the member's two conflicting messages.
    async fn equivocation_proof(&self, change: &Change) -> anyhow::Result<Authorization> {
        let caught = self.client.council().await?.liars;
        let proof = caught
            .iter()
            .find(|evidence| matches!(change, Change::Evict(key) if evidence.key == (*key).into()));
        let proof = proof.ok_or_else(|| {
            let message = match change {
                Change::Pin(_) => "pinning or unpinning a slot requires operator signatures",
                Change::Admit(_) | Change::Evict(_) | Change::Replace(..) => {
                    "operator signatures are required, except to evict a member caught \
                     equivocating"
                }
            };
            let next = "add --genesis FILE --operator FILE; with `quorate dev` they are \
                        DATA/node-1/council/genesis.toml and DATA/operator";
            fatal(Exit::Usage, message, next)
        })?;
        Ok(Authorization::Equivocation(cbor::decode(&proof.evidence.0, FRAME_BYTES_MAX)?))
    }
}

fn next_change(mut chain: &[u8], epoch: u64) -> anyhow::Result<Option<Decision>> {
    while !chain.is_empty() {
        let change: Decision = cbor::decode_first(&mut chain)?;
        if change.certificate.epoch == epoch {
            return Ok(Some(change));
        }
    }
    Ok(None)
}

/// Collects the operator signatures, and fails unless they form a quorum.
fn collect_signatures(
    members: &Members,
    request: &ChangeRequest<'_>,
) -> anyhow::Result<Authorization> {
    let ChangeRequest { change, auth, argv } = request;
    let mut all: Vec<Signed> = Vec::new();
    for signature in &auth.signatures {
        let bytes = URL_SAFE_NO_PAD.decode(signature.as_bytes()).ok();
        let read = bytes.and_then(|bytes| cbor::decode(&bytes, FRAME_BYTES_MAX).ok());
        let invalid =
            || fatal(Exit::Usage, "invalid or truncated --signature", "copy it again in full");
        all.push(read.ok_or_else(invalid)?);
    }
    for file in &auth.operators {
        if !file.exists() {
            let message = format!("key file {} does not exist", file.display());
            return Err(fatal(Exit::Usage, message, "pass an operator's key file to --operator"));
        }
        let operator = Signer::from_seed(crate::keys::seed(file)?);
        let signature = members.sign(change, &operator).ok_or_else(|| {
            let message = format!("{} is not an operator key of this council", file.display());
            let next = "compare `quorate bft key FILE` with the operators in the genesis file";
            fatal(Exit::Denied, message, next)
        })?;
        all.push(signature);
    }
    let unsigned = || fatal(Exit::Usage, "no operator signatures", "add --operator FILE");
    let authorization = members.authorize(change, &all).ok_or_else(unsigned)?;
    let signed = Reconfiguration { change: change.clone(), authorization: authorization.clone() };
    match members.reconfigured(&signed) {
        Ok(_next) => Ok(authorization),
        Err(ReconfigureError::Unsigned(CertificateError::TooFew { found, wanted })) => {
            let encoded =
                all.iter().map(|signature| URL_SAFE_NO_PAD.encode(cbor::encode(signature)));
            let encoded: Vec<String> = encoded.collect();
            let next = format!(
                "have another operator run: quorate bft {argv} --genesis FILE --operator FILE --signature {}",
                encoded.join(",")
            );
            let message = format!("only {found} of the {wanted} required operators have signed");
            Err(fatal(Exit::Conflict, message, next))
        }
        Err(error) => Err(fatal(Exit::Conflict, error.to_string(), "quorate bft status")),
    }
}
