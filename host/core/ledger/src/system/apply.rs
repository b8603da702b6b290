//! Hands each system command to the parts that it concerns, and then lets roles, swarms and the
//! audit log follow the change.

use std::sync::Arc;

use quorate_types::RequestError;
use quorate_types::agent::Registration;
use quorate_types::plugin::RegistryChange;

use super::System;
use super::agents::{check_failure_modes, check_sources};
use super::audit_rules::audit_note;
use super::context::Ctx;
use super::nodes::Hosts;
use super::swarms::SwarmReview;
use super::tables::Tables;
use crate::clock::ApplyAt;
use crate::command::{Actor, AuditNote, DeploymentCommand, SystemOperation};
use crate::feature_level::{
    FEATURE_LEVEL_COUNCIL, FEATURE_LEVEL_LONG_LABELS, FEATURE_LEVEL_REGISTRY, FEATURE_LEVEL_WORKERS,
};
use crate::limits::{check_agent, check_name, check_options};
use crate::outcome::{Events, Outcome, StepResult};

impl System {
    /// Applies a command, and audits it if it succeeded or was denied.
    pub(crate) fn apply(
        &mut self,
        at: ApplyAt,
        command: SystemOperation,
        events: &mut Events,
    ) -> Outcome {
        // From the council's level on, only a proposer bypassing rollouts uses this command.
        let is_direct = matches!(command, SystemOperation::ActivatePolicyV1(_));
        let audit_from = if is_direct { FEATURE_LEVEL_COUNCIL } else { FEATURE_LEVEL_REGISTRY };
        let Tables { drains, rotations, .. } = &*self.tables;
        let entry = audit_note(&command, self.membership.list(), drains, rotations);
        let review = SwarmReview::new(&self.agents, matches!(command, SystemOperation::Cluster(_)));

        let mut cx = Ctx { at, level: self.feature_level, events };
        let result = self.execute(&mut cx, command);
        // The command may have raised the level.
        cx.level = self.feature_level;

        let Tables { drains, swarms, audit, .. } = Arc::make_mut(&mut self.tables);
        if result.is_ok() {
            self.agents.replace_absent_primaries(&mut cx, drains);
        }
        swarms.settle(at, &review, &self.agents, drains);

        // Use the level after the command, as the first releases with an audit log did.
        let entry = entry.filter(|_note| cx.level >= audit_from);
        match (&result, entry) {
            (Ok(_outcome), Some(note)) => audit.append(at, note),
            (Err(RequestError::Denied(reason)), Some(note)) => {
                audit.append(at, AuditNote { denied: Some(reason.clone()), ..note });
            }
            (Err(_), _) | (_, None) => {}
        }
        result.unwrap_or_else(Outcome::Rejected)
    }

    /// Records the actor of the entry being applied, if that entry was audited.
    pub(crate) fn name_actor(&mut self, at: ApplyAt, actor: Actor) {
        self.tables_mut().audit.name_actor(at.index, actor);
    }

    fn execute(&mut self, cx: &mut Ctx<'_>, command: SystemOperation) -> StepResult {
        let at = cx.at;
        let hosts = Hosts { nodes: &self.nodes, members: self.membership.list() };
        let Tables {
            drains,
            audit,
            access,
            secrets,
            rotations,
            council,
            registry,
            swarms,
            deployments,
            ..
        } = Arc::make_mut(&mut self.tables);

        match command {
            SystemOperation::RaiseFeatureLevel(level) => self.raise(level),
            SystemOperation::Audit(note) => {
                audit.append(at, note);
                Ok(Outcome::Done)
            }

            SystemOperation::NodeUp(up) => self.node_up(cx, up),
            SystemOperation::NodeDown(down) => self.node_down(cx, down),
            SystemOperation::SeedMembers(members) => self.membership.seed(members),
            SystemOperation::AdmitMember(member) => self.membership.admit(member),
            SystemOperation::RemoveMember(id) => self.remove_member(cx, id),
            SystemOperation::ReserveVoters(reservation) => {
                self.membership.reserve_voters(reservation)
            }
            SystemOperation::Cluster(command) => self.change_cluster(cx, command),

            SystemOperation::Register(registration) => self.register(cx, registration),
            SystemOperation::RetireAgent(retire) => self.agents.retire(cx, retire),
            SystemOperation::SetCapabilities(change) => self.agents.set_capabilities(cx, change),
            SystemOperation::SetLiveness(changes) => Ok(self.agents.set_liveness(at.now, &changes)),
            SystemOperation::MoveAgents(moves) => {
                Ok(self.agents.move_workers(cx, &moves, hosts, drains))
            }
            SystemOperation::RemoveAgents { absent_ms } => {
                Ok(self.agents.remove_absent(cx, absent_ms))
            }
            SystemOperation::Promote(promote, reason) => {
                self.agents.promote(cx, promote, reason, drains)
            }
            SystemOperation::Swarm(change) => swarms.change(at, change, &mut self.agents, drains),

            SystemOperation::ActivatePolicyV1(activate) => {
                self.slots.activate(cx, activate, council, registry, deployments, hosts)
            }
            SystemOperation::OfferPolicy(offer) => {
                self.slots.offer(cx, offer, council, registry, deployments, hosts)
            }
            SystemOperation::AdvancePolicy(advance) => {
                self.slots.advance(cx, advance, council, registry, audit)
            }
            SystemOperation::RevertPolicy(revert) => {
                self.slots.revert(cx, revert, council, deployments, hosts)
            }
            SystemOperation::ReviewPolicy(review) => {
                self.slots.review(cx, &review);
                self.slots.withdraw_distrusted(cx, registry, council);
                Ok(Outcome::Done)
            }
            SystemOperation::RemoveSlot(slot) => self.slots.remove(cx, &slot),
            SystemOperation::ChangeRegistry(change) => self.change_registry(cx, change),
            SystemOperation::Deployment(command) => self.change_deployments(cx, command),

            SystemOperation::SetSecret(id, value) => {
                secrets.set(&id, value, at.civil)?;
                deployments.reload_secret(at.index, &id, hosts);
                Ok(Outcome::Done)
            }
            SystemOperation::RemoveSecret(id) => {
                deployments.check_unused(&id)?;
                secrets.remove(&id)
            }
            SystemOperation::ReencryptSecrets(values) => Ok(secrets.reencrypt(values)),
            SystemOperation::RotateSecret(step) => {
                rotations.take_step(at.civil, step, secrets, access)
            }
        }
    }

    fn raise(&mut self, level: u32) -> StepResult {
        let current = self.feature_level;
        if level < current {
            return Err(RequestError::Conflict(format!(
                "the feature level is {current} and is never lowered"
            )));
        }
        self.feature_level = level;
        Ok(Outcome::Done)
    }

    fn register(&mut self, cx: &mut Ctx<'_>, registration: Registration) -> StepResult {
        if cx.level >= FEATURE_LEVEL_WORKERS {
            self.tables.deployments.check_replica(&registration)?;
        }
        let Registration { spec, standby_for, plugin, options, profile } = registration;
        check_agent(&spec)?;
        check_options(&options)?;
        if cx.level < FEATURE_LEVEL_LONG_LABELS {
            profile.check_with_short_labels()?;
        } else {
            profile.check()?;
        }
        check_sources(&options, &profile.sources)?;
        check_failure_modes(&spec, &profile)?;
        plugin.as_deref().map_or(Ok(()), |plugin| check_name("plugin", plugin))?;
        Hosts { nodes: &self.nodes, members: self.membership.list() }.check_host(&spec)?;

        let options = self.tables.swarms.with_joined(&self.agents, &spec, options)?;
        self.agents.register(cx, Registration { spec, standby_for, plugin, options, profile })
    }

    fn change_registry(&mut self, cx: &mut Ctx<'_>, change: RegistryChange) -> StepResult {
        let hosts = Hosts { nodes: &self.nodes, members: self.membership.list() };
        let Tables { council, registry, deployments, .. } = Arc::make_mut(&mut self.tables);

        match change {
            RegistryChange::Trust(publisher) => {
                registry.add_publisher(publisher)?;
                deployments.retry_refused(cx.at.index, hosts);
            }
            RegistryChange::Distrust(key) => {
                registry.remove_publisher(key)?;
                self.slots.withdraw_distrusted(cx, registry, council);
            }
            RegistryChange::Add(release) => registry.add_release(release)?,
            RegistryChange::Remove(name, version) => registry.remove_release(name, version)?,
            RegistryChange::Heed(decision) => {
                council.follow(&decision)?;
                self.slots.withdraw_disallowed(cx, council);
            }
        }
        Ok(Outcome::Done)
    }

    fn change_deployments(&mut self, cx: &mut Ctx<'_>, command: DeploymentCommand) -> StepResult {
        let index = cx.at.index;
        let hosts = Hosts { nodes: &self.nodes, members: self.membership.list() };
        let Tables { secrets, council, registry, deployments, swarms, .. } =
            Arc::make_mut(&mut self.tables);

        match command {
            DeploymentCommand::Deploy(new) => {
                deployments.deploy(cx, *new, secrets, council, registry, hosts)?
            }
            DeploymentCommand::Deny(_id, reason) => return Err(RequestError::Denied(reason)),
            DeploymentCommand::Scale(id, replicas) => {
                deployments.scale(index, &id, replicas, hosts)?
            }
            DeploymentCommand::RollBack(id, checked) => {
                deployments.roll_back_one(cx, &id, checked, council, hosts)?
            }
            DeploymentCommand::Undeploy(id) => deployments.undeploy(index, &id, hosts)?,
            DeploymentCommand::Report(id, report) => deployments.record_report(&id, report, hosts),
            DeploymentCommand::SetVersions(report) => {
                self.agents.set_versions(cx, report, |agents, spec, options| {
                    swarms.with_joined(agents, spec, options)
                })?
            }
            DeploymentCommand::Free(unused) => deployments.free(&unused, hosts),
            DeploymentCommand::Place(placements) => {
                for placement in placements {
                    deployments.place(cx, placement, &mut self.agents, hosts);
                }
            }
        }
        Ok(Outcome::Done)
    }
}
