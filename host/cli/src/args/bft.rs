//! Arguments of `quorate decide` and `quorate bft`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_signing::council::VoteKey;

use super::policy::Slot;
use super::strings::{Key, Name, PathOrName, Text};

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate decide budget 1200
  quorate decide budget 1200 --key 2026-12
  quorate decide budget 1200 --genesis council/genesis.toml")]
pub(crate) struct DecideArgs {
    /// Topic of the decision.
    pub(crate) topic: Name,
    /// Value to propose.
    pub(crate) value: Text,
    /// Idempotency key. A repeat is decided only once; another value on the topic exits 4.
    #[arg(short, long)]
    pub(crate) key: Option<Key>,
    /// Verify the decision's certificate locally against this genesis file.
    #[arg(long, value_name = "FILE")]
    pub(crate) genesis: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BftCommand {
    /// Print the public key of a member or operator. Creates the key file if it is missing.
    #[command(after_help = "Example:\n  quorate bft key council/key")]
    Key {
        /// Key file. Keep it secret.
        file: PathBuf,
    },
    /// Write a council's genesis file: its 4, 7 or 10 members, and the operators who may change
    /// them.
    #[command(after_help = "\
Example:
  quorate bft init council/genesis.toml --cluster prod --member KEY,KEY,KEY,KEY --operator KEY")]
    Init {
        /// Output file. Every member needs an identical copy.
        file: PathBuf,
        /// Cluster id.
        #[arg(long)]
        cluster: Name,
        /// Member keys, as printed by `quorate bft key`.
        #[arg(long = "member", value_delimiter = ',', required = true, value_name = "KEY,…")]
        members: Vec<VoteKey>,
        /// Keys of the operators, who authorise changes to the council.
        #[arg(long = "operator", value_delimiter = ',', required = true, value_name = "KEY,…")]
        operators: Vec<VoteKey>,
    },
    /// Show the council's members, its height, and any member caught equivocating.
    #[command(after_help = "Example:\n  quorate bft status -o json")]
    Status,
    /// List decisions in order.
    #[command(visible_alias = "list")]
    #[command(
        after_help = "Examples:\n  quorate bft ls\n  quorate bft ls --topic budget --after 120"
    )]
    Ls {
        /// List only decisions after this height.
        #[arg(long, default_value_t = 0)]
        after: u64,
        /// List only decisions on this topic.
        #[arg(long)]
        topic: Option<Name>,
        /// Maximum number of decisions to list. A height is never split, so there may be more.
        #[arg(short, long, default_value_t = 50)]
        limit: u32,
    },
    /// Stream decisions until interrupted.
    #[command(after_help = "Example:\n  quorate bft watch --topic budget")]
    Watch {
        /// Start after this height. By default, only new decisions are shown.
        #[arg(long)]
        after: Option<u64>,
        /// Show only decisions on this topic.
        #[arg(long)]
        topic: Option<Name>,
    },
    /// Download the decisions and certificate of a height, for `quorate bft verify`.
    #[command(after_help = "Example:\n  quorate bft get 12 --out 12.cert --chain chain.cbor")]
    Get {
        /// Height to download.
        height: u64,
        /// Output file for the certificate.
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// Output file for the chain of reconfigurations, needed once the council has changed.
        #[arg(long, value_name = "FILE")]
        chain: Option<PathBuf>,
    },
    /// Change the council's members. Requires a quorum of operators, or proof of equivocation.
    #[command(subcommand)]
    Member(BftMemberCommand),
    /// Pin a policy slot to one component, or unpin it.
    ///
    /// A quorum of operators signs the change, the council decides it, and every node verifies it.
    #[command(after_help = "\
Examples:
  quorate bft slot balancer --pin load-aware --genesis council/genesis.toml --operator operator.key
  quorate bft slot balancer --unpin --genesis council/genesis.toml --operator operator.key")]
    Slot(PinArgs),
    /// Verify offline that a quorum of the council signed a decision.
    #[command(after_help = "\
Example:
  quorate bft verify 12.cert --genesis council/genesis.toml --chain chain.cbor")]
    Verify {
        /// Certificate file, as written by `quorate bft get`.
        certificate: PathBuf,
        /// The council's genesis file.
        #[arg(long, value_name = "FILE")]
        genesis: PathBuf,
        /// Chain of reconfigurations since genesis, as written by `quorate bft get --chain`.
        #[arg(long, value_name = "FILE")]
        chain: Option<PathBuf>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum BftMemberCommand {
    /// Add a council member.
    #[command(after_help = "\
Example:
  quorate bft member admit KEY --genesis council/genesis.toml --operator operator.key")]
    Admit {
        /// The member's key, as printed by `quorate bft key`.
        key: VoteKey,
        #[command(flatten)]
        auth: AuthArgs,
    },
    /// Remove a council member. One that was caught equivocating needs no operator signatures.
    #[command(after_help = "\
Examples:
  quorate bft member evict KEY
  quorate bft member evict KEY --genesis council/genesis.toml --operator operator.key")]
    Evict {
        /// The member's key.
        key: VoteKey,
        #[command(flatten)]
        auth: AuthArgs,
    },
    /// Replace a council member, or rotate its key.
    #[command(after_help = "\
Example:
  quorate bft member replace OLD NEW --genesis council/genesis.toml --operator operator.key")]
    Replace {
        /// Key of the member to remove.
        old: VoteKey,
        /// Key of the member to add.
        new: VoteKey,
        #[command(flatten)]
        auth: AuthArgs,
    },
}

/// The operator signatures that authorise a change.
#[derive(Debug, Args)]
pub(crate) struct AuthArgs {
    /// The council's genesis file, used to verify the current members before signing.
    #[arg(long, value_name = "FILE")]
    pub(crate) genesis: Option<PathBuf>,
    /// Operator key files to sign with.
    #[arg(long = "operator", value_delimiter = ',', value_name = "FILE,…", requires = "genesis")]
    pub(crate) operators: Vec<PathBuf>,
    /// Signatures of other operators, as printed by their run of this command.
    #[arg(long = "signature", value_name = "SIG,…")]
    #[arg(value_delimiter = ',', requires = "genesis")]
    pub(crate) signatures: Vec<Text>,
}

#[derive(Debug, Args)]
pub(crate) struct PinArgs {
    /// Policy slot, such as `balancer` or `failure`.
    #[arg(value_parser = Slot::parser(), hide_possible_values = true)]
    pub(crate) slot: Slot,
    /// Allow only this policy: a component file, a built-in policy, or a plugin stored in the
    /// cluster.
    #[arg(long, required_unless_present = "unpin")]
    #[arg(value_name = "FILE|NAME|NAME@VERSION", value_parser = super::value::path_or_name)]
    pub(crate) pin: Option<PathOrName>,
    /// Configuration that the pinned policy must be applied with.
    #[arg(long, value_name = "JSON", default_value = "", requires = "pin")]
    pub(crate) config: Text,
    /// Remove the pin, so that any policy can be applied.
    #[arg(long, conflicts_with = "pin")]
    pub(crate) unpin: bool,
    #[command(flatten)]
    pub(crate) auth: AuthArgs,
}
