//! The items for diagnoses, secrets, restricted worker nodes and rotations of the cluster secret.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};
use std::str::FromStr;
use std::time::Duration;

use quorate_client::{Client, ClientError};
use quorate_types::access::{AuditDetail, AuditRecord, InvitationInfo};
use quorate_types::agent_log::AgentLogs;
use quorate_types::deployment::DeploymentSpec;
use quorate_types::doctor::{Diagnosis, Finding, Severity};
use quorate_types::http::IssuedInvitation;
use quorate_types::member::{Labels, MemberDetail, NodeRole};
use quorate_types::restriction::{Restriction, WithRestriction};
use quorate_types::rotation::{
    NodeProgress, NodeSecrets, Phase, PhaseEntered, Rotation, SecretFile, SecretId, SecretReport,
    SecretStatus, SecretsInUse,
};
use quorate_types::secret::{SecretView, Secrets};
use quorate_types::{NodeId, Time};

use crate::Serde;

traits! {
    [Clone + Debug + Default + Display + Eq + Serde + Send + Sync] Restriction;
    [Clone + Debug + Default + Eq + Serde + Send + Sync] Diagnosis, SecretReport, SecretStatus;
    [Clone + Debug + Eq + Serde + Send + Sync]
        AuditDetail, Finding, NodeSecrets, PhaseEntered, Rotation, SecretView, Secrets,
        WithRestriction<InvitationInfo>, WithRestriction<MemberDetail>;
    [Copy + Debug + Display + FromStr + Into<String> + Ord + Serde + Send + Sync + TryFrom<String>]
        SecretId;
    [Copy + Debug + Display + Ord + Serde + Send + Sync] Phase;
    [Copy + Debug + Eq + Serde + Send + Sync] NodeProgress, SecretFile, SecretsInUse;
    [Copy + Debug + Ord + Serde + Send + Sync] Severity;
}

structs! {
    SecretId { 0: u64 }
    SecretView {
        namespace: String, name: String, updated: Time, deployments: Vec<String>, decryptable: bool
    }
    Secrets { secrets: Vec<SecretView>, stale: bool }
    SecretsInUse { current: SecretId, other: Option<SecretId> }
    WithRestriction<MemberDetail> { record: MemberDetail, restriction: Option<Restriction> }
}

enums! {
    NodeProgress { Current {}, Behind {}, Offline {} }
    Phase { Trust {}, Issue {}, Retire {}, Abort {} }
    SecretFile { Managed {}, External {}, Outdated {} }
    Severity { Problem {}, Notice {} }
}

// Other crates cannot construct these types, so they may grow.
fields! {
    AuditDetail { record: AuditRecord, node: Option<NodeId> }
    DeploymentSpec { env: BTreeMap<String, String>, secrets: BTreeSet<String> }
    Diagnosis { node: NodeId, time: Time, findings: Vec<Finding>, skipped: Vec<String> }
    Finding {
        check: String, severity: Severity, node: Option<NodeId>, summary: String, cause: String,
        repair: String
    }
    NodeSecrets { node: NodeId, role: NodeRole, progress: NodeProgress, report: SecretReport }
    PhaseEntered { rotation: Rotation, admin_token: Option<String> }
    Restriction { namespaces: BTreeSet<String>, labels: Labels, hosts: BTreeSet<String> }
    Rotation { phase: Phase, old: SecretId, new: SecretId, updated: Time, retired: Vec<SecretId> }
    SecretReport {
        secrets: Option<SecretsInUse>, secret_file: Option<SecretFile>, has_token_file: bool,
        problem: Option<String>
    }
    SecretStatus {
        node: NodeId, rotation: Option<Rotation>, ca_pem: Option<String>,
        secrets_to_reencrypt: usize, nodes: Vec<NodeSecrets>
    }
}

functions! {
    fn Finding::at(Finding, NodeId) -> Finding;
    fn Finding::is_problem(&Finding) -> bool;
    fn Finding::new(&str, &str, &str, String) -> Finding;
    fn Finding::notice_if(Finding, bool) -> Finding;
    fn Restriction::allows(&Restriction, &str) -> bool;
    fn Restriction::check(&Restriction) -> Result<(), String>;
    fn Restriction::includes(&Restriction, &Restriction) -> bool;
    fn Restriction::is_limited(&Restriction) -> bool;
    fn Restriction::new([&str; 1]) -> Restriction;
    fn Restriction::new(Vec<String>) -> Restriction;
    fn Restriction::permits_namespace(&Restriction, &str) -> Result<(), String>;
    fn Rotation::is_open(&Rotation) -> bool;
    fn SecretStatus::waiting_for(&SecretStatus) -> Option<String>;
    fn SecretsInUse::wanted(SecretsInUse, Option<&Rotation>) -> SecretsInUse;
}

functions! {
    const fn AuditDetail::new(AuditRecord, Option<NodeId>) -> AuditDetail;
    const fn NodeSecrets::new(NodeId, NodeRole, NodeProgress, SecretReport) -> NodeSecrets;
    const fn PhaseEntered::new(Rotation, Option<String>) -> PhaseEntered;
    const fn Rotation::new(SecretId, SecretId, Time) -> Rotation;
    const fn Rotation::secrets(&Rotation) -> SecretsInUse;
    const fn SecretsInUse::only(SecretId) -> SecretsInUse;
}

functions! {
    async fn Client::audit_details(&Client, u32) -> Result<Vec<AuditDetail>, ClientError>;
    async fn Client::cluster_secret_status(&Client) -> Result<SecretStatus, ClientError>;
    async fn Client::diagnosis(&Client) -> Result<Diagnosis, ClientError>;
    async fn Client::enter_rotation_phase(&Client, SecretId, Phase)
        -> Result<PhaseEntered, ClientError>;
    async fn Client::invitations_with_restrictions(&Client)
        -> Result<Vec<WithRestriction<InvitationInfo>>, ClientError>;
    async fn Client::invite_restricted(&Client, u32, Duration, &Restriction)
        -> Result<IssuedInvitation, ClientError>;
    async fn Client::members_with_restrictions(&Client)
        -> Result<Vec<WithRestriction<MemberDetail>>, ClientError>;
    async fn Client::policy_logs(&Client, &str, u32) -> Result<AgentLogs, ClientError>;
    async fn Client::quick_diagnosis(&Client) -> Result<Diagnosis, ClientError>;
    async fn Client::restrict_member(&Client, NodeId, &Restriction) -> Result<(), ClientError>;
    async fn Client::start_rotation(&Client, &str) -> Result<PhaseEntered, ClientError>;
}

const _: fn(SecretsInUse) -> Option<SecretId> = |secrets| secrets.iter().next();
