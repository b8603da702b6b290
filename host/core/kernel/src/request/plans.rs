//! The plan of every request. A family with an enum of its own plans its requests in its own file.

use quorate_ledger::{
    ClusterCommand, ClusterMember, Command, Ledger, Reservation, RetireAgent, SetCapabilities,
    ShardCommand, SystemCommand, TaskRead,
};
use quorate_types::access::Joiner;
use quorate_types::deployment::DeploymentRequest;
use quorate_types::member::{MemberRequest, NewVoters};
use quorate_types::policy_slot::{PolicyKind, SlotRequest};
use quorate_types::service::{Consistency, OpKind};
use quorate_types::{GroupId, Reply, Request, RequestError};

use super::plan::{Plan, Planned};
use super::{
    access, agents, kv, queues, quotas, secrets, sessions, tasks, worker, worker_nodes, workflows,
};
use crate::context::Ctx;
use crate::message::{
    ApplySpec, Message, PolicySlot, Target, ToAgents, ToCluster, ToLeader, ToPlugins,
};

const SYSTEM: GroupId = GroupId::SYSTEM;
const BALANCER: PolicySlot = PolicySlot::cluster(PolicyKind::Balancer);
const FAILURE: PolicySlot = PolicySlot::cluster(PolicyKind::Failure);

#[expect(clippy::too_many_lines, reason = "one arm per request")]
pub(super) fn plan(cx: &Ctx<'_>, request: Request) -> Planned {
    let layout = cx.config.layout;
    let known = |group| match layout.groups().find(|known| *known == group) {
        Some(group) => Ok(Target::Leader(group)),
        None => Err(RequestError::NotFound(format!("group {group}"))),
    };
    let shard_of = |task| tasks::shard_of(cx, task);
    let cluster = |command| Plan::propose(SYSTEM, SystemCommand::Cluster(command));
    Ok(match request {
        Request::As(..) => return Err(invalid("an actor must be outermost")),
        Request::Swarm(..) => {
            return Err(invalid("only the receiving node serves a swarm's messages"));
        }
        Request::RoutingHistory(..)
        | Request::Agents(..)
        | Request::AgentDetails(..)
        | Request::Audit(..) => {
            return Err(invalid("this request has been replaced"));
        }
        Request::Keyed(_key, inner) if inner.spec().kind == OpKind::Command => plan(cx, *inner)?,
        Request::Keyed(..) => Plan::split(|requests, cx, id| requests.start_keyed(cx, id)),
        Request::ClaimKey(key) => Plan::propose(key.home(layout), Command::ClaimKey(key)),
        Request::RecordKey(key, answer) => {
            Plan::propose(key.home(layout), Command::RecordKey(key, answer))
        }
        Request::Erase(group, erasure) => {
            known(group)?;
            Plan::propose(group, Command::Erase(erasure))
        }
        Request::ChangeBlobRights(group, change) => {
            known(group)?;
            Plan::propose(group, ShardCommand::ChangeBlobRights(change))
        }
        Request::ReadBarrier(groups) => {
            groups.iter().try_for_each(|group| known(*group).map(drop))?;
            Plan::read(Consistency::Linearizable, groups, |_cx, _stale| Ok(Reply::Done))
        }

        // Tasks.
        Request::Submit(batch) => tasks::submit(tasks::only_group(cx, &batch), batch),
        Request::Task(task, consistency) => {
            Plan::read(consistency, [shard_of(task)?], move |cx, stale| {
                tasks::read(cx, task, stale)
            })
            .with_records(TaskRead::Task(task))
        }
        Request::Tasks(filter, consistency) => {
            tasks::list(cx, quorate_types::queue::TaskQuery::from(filter).into(), consistency)
        }
        Request::Explain(task, consistency) => {
            Plan::read(consistency, [shard_of(task)?], move |cx, _stale| tasks::explain(cx, task))
                .with_records(TaskRead::Task(task))
        }
        Request::Progress(task) => tasks::progress(cx, task),
        Request::Cancel(task) => Plan::propose(shard_of(task)?, ShardCommand::Cancel(task)),
        Request::Renew(task, token) => {
            let group = shard_of(task)?;
            let renew = move |id| ToLeader::RenewTask(id, group, task, token);
            worker::under_lease(cx, task, token, renew)?
        }
        Request::Complete(task, token, result) => tasks::complete(cx, task, token, result)?,
        Request::Attest(task, token, found, signature) => {
            Plan::propose(shard_of(task)?, ShardCommand::Attest { task, token, found, signature })
        }
        Request::Fail(task, token, reason, retry) => tasks::fail(cx, task, token, reason, retry)?,
        Request::ReleaseTask(task, token, reason) => tasks::release(cx, task, token, reason)?,
        Request::RetryTasks(selector) => tasks::retry(cx, selector, None)?,
        Request::RemoveTasks(selector) => tasks::remove(cx, selector)?,
        Request::Workflow(request) => workflows::plan(cx, request)?,
        Request::Session(request) => sessions::plan(cx, request)?,
        Request::Subscribe(number, topic) => super::streams::subscribe(cx, number, *topic)?,
        Request::Quota(request) => quotas::plan(cx, request)?,
        Request::Namespaces(query, consistency) => {
            Plan::read(consistency, cx.config.layout.groups(), move |cx, stale| {
                let mut page = cx.view.namespaces(&query);
                page.stale = stale;
                Ok(Reply::Namespaces(page))
            })
        }
        Request::SlotPolicies(slot, consistency) => {
            Plan::read(consistency, [GroupId::SYSTEM], move |cx, _stale| {
                Ok(Reply::SlotPolicies(Box::new(cx.view.slot_policies(&slot))))
            })
        }
        Request::Queue(request) => queues::plan_queue(cx, request)?,
        Request::Schedule(request) => queues::plan_schedule(cx, request),

        // Agents.
        Request::FindAgents(query, consistency) => {
            Plan::deliver(|id| ToAgents::Find(id, query)).after(consistency, layout.groups())
        }
        Request::Agent(agent, consistency) => {
            Plan::deliver(move |id| ToAgents::Describe(id, agent))
                .after(consistency, layout.groups())
        }
        Request::AgentRouting(agents) => Plan::deliver(|id| Message::DescribeRouting(id, agents)),
        Request::Register(spec) => {
            agents::register(spec.clone(), SystemCommand::RegisterAgent(spec))
        }
        Request::RegisterAgent(registration) => {
            agents::register(registration.spec.clone(), SystemCommand::Register(registration))
        }
        Request::Deregister(agent, incarnation) => {
            let retire = RetireAgent { agent, incarnation, reason: "deregistered".to_owned() };
            Plan::propose(SYSTEM, SystemCommand::RetireAgent(retire))
        }
        Request::Retire { agent, incarnation, reason } => {
            let retire = RetireAgent { agent, incarnation, reason };
            Plan::propose(SYSTEM, SystemCommand::RetireAgent(retire))
        }
        Request::SetCapabilities { agent, incarnation, capabilities, version } => {
            let change = SetCapabilities { agent, incarnation, capabilities, version };
            Plan::propose(SYSTEM, SystemCommand::SetCapabilities(change))
        }
        Request::SetLiveness(changes) => Plan::propose(SYSTEM, SystemCommand::SetLiveness(changes)),
        Request::Promote(promote, reason) => {
            Plan::propose(SYSTEM, SystemCommand::Promote(promote, reason))
        }
        Request::ChangeSwarm(change) => Plan::propose(SYSTEM, SystemCommand::Swarm(change)),
        Request::Deployment(request) => {
            let deliver = |request| Plan::deliver(|id| ToAgents::Deployment(id, request));
            match request {
                DeploymentRequest::List(_, consistency)
                | DeploymentRequest::Get(_, consistency) => {
                    deliver(request).after(consistency, [SYSTEM])
                }
                // The runs are counted in the shards, which a worker node does not have.
                DeploymentRequest::KeptVersions(..) => deliver(request).at(Target::SYSTEM),
                DeploymentRequest::Logs(node, _) => deliver(request).at(Target::Node(node)),
                DeploymentRequest::Deploy(..)
                | DeploymentRequest::Check(..)
                | DeploymentRequest::Scale(..)
                | DeploymentRequest::RollBack(_)
                | DeploymentRequest::Undeploy(_)
                | DeploymentRequest::ReportVersions(_)
                | DeploymentRequest::Report(..) => deliver(request).at(Target::SYSTEM),
            }
        }
        Request::Secret(request) => secrets::plan(request)?,
        Request::Heartbeat(agent, incarnation, load) => agents::heartbeat(agent, incarnation, load),
        Request::Take { .. } => return Err(invalid("only the receiving node serves a poll")),
        Request::Worker(request) => worker::plan(cx, request)?,

        // Keys.
        Request::Kv(requests) => kv::write(kv::only_group(cx, &requests)?, requests),
        Request::KvRead(reads, consistency) => kv::read(cx, reads, consistency)?,
        Request::KeepAlive(lease) => kv::keep_alive(cx, lease),
        Request::AgentKv(agent, incarnation, request) => {
            request.check()?;
            let across = || RequestError::Across("an agent's keys share one shard".to_owned());
            let group = request.group(layout).ok_or_else(across)?;
            Plan::propose(group, ShardCommand::AgentKv { agent, incarnation, request })
        }

        // Policies and plugins.
        Request::Policies(consistency) => {
            Plan::deliver(ToPlugins::ListPolicies).after(consistency, layout.groups())
        }
        Request::ApplyPolicy { slot, name, digest, force, allow_slow, plan, config, rules } => {
            let spec = ApplySpec { slot, name, digest, force, allow_slow, plan, config, rules };
            Plan::deliver(|id| ToPlugins::Apply(id, Box::new(spec))).at(Target::SYSTEM)
        }
        Request::PreparePolicy { slot, digest, allow_slow, config } => {
            Plan::deliver(move |id| ToPlugins::Prepare { id, slot, digest, allow_slow, config })
        }
        Request::ControlRollout { slot, epoch, action } => {
            Plan::deliver(move |id| ToPlugins::ControlRollout(id, slot, epoch, action))
                .at(Target::SYSTEM)
        }
        Request::PolicyStats => Plan::deliver(|id| ToPlugins::LocalStats(id, BALANCER)),
        Request::FailureStats => Plan::deliver(|id| ToPlugins::LocalStats(id, FAILURE)),
        Request::CanaryStats => {
            Plan::deliver(|id| ToPlugins::ClusterStats(id, BALANCER)).at(Target::SYSTEM)
        }
        Request::FailureTrial => {
            Plan::deliver(|id| ToPlugins::ClusterStats(id, FAILURE)).at(Target::SYSTEM)
        }
        Request::Decisions(limit) => {
            Plan::deliver(move |id| Message::ListDecisions(id, size(limit)))
        }
        Request::FailureDecisions { limit } => {
            Plan::deliver(move |id| Message::ListFailureDecisions(id, limit))
        }
        Request::Slot(request) => plan_slot(request)?,
        Request::ChangeRegistry(change) => {
            Plan::deliver(|id| ToPlugins::ChangeRegistry(id, change)).at(Target::SYSTEM)
        }
        Request::Registry(consistency) => {
            read_system(consistency, |system| Reply::Registry(system.plugin_registry()))
        }
        Request::AuditDenial { subject, reason } => {
            Plan::deliver(|id| ToPlugins::AuditDenial { id, subject, reason }).at(Target::SYSTEM)
        }
        Request::AuditLog(limit, consistency) => read_system(consistency, move |system| {
            Reply::AuditLog(system.audit_details(size(limit)))
        }),

        // Members and access.
        Request::Members => Plan::deliver(ToCluster::ListMembers),
        Request::NodeStatus => Plan::deliver(Message::NodeStatus),
        Request::Cluster => Plan::deliver(Message::ClusterStatus),
        Request::Examine(node) => {
            Plan::deliver(Message::Examine).at(Target::Node(node.unwrap_or(cx.config.node)))
        }
        Request::Membership(request) => {
            let group = request.group();
            // A leader that is still replaying its log would take the cluster for a new one.
            let barrier = matches!(request, MemberRequest::Level(_)).then_some(SYSTEM);
            let plan = Plan::deliver(move |id| ToCluster::Change(id, group, request));
            let plan = plan.at(known(group)?);
            match barrier {
                Some(group) => plan.after(Consistency::Linearizable, [group]),
                None => plan,
            }
        }
        Request::GrowVoters(group) => {
            Plan::deliver(move |id| ToCluster::GrowVoters(id, group)).at(known(group)?)
        }
        Request::ReserveChosen(NewVoters { group, voters }) => {
            cluster(ClusterCommand::ReserveChosen(Reservation { group, voters }))
        }
        Request::Drain(node, drain) => {
            Plan::deliver(move |id| ToCluster::Drain(id, node, drain)).at(Target::SYSTEM)
        }
        Request::Join(invitation, joiner) => access::join(Ledger::join, invitation, joiner),
        Request::AdmitMember(id, Joiner { name, peer, address }) => {
            let member = ClusterMember { id, name, peer, address };
            Plan::propose(SYSTEM, SystemCommand::AdmitMember(member))
        }
        Request::SetAddress(node, address) => cluster(ClusterCommand::SetAddress(node, address)),
        Request::Nodes(request) => worker_nodes::plan(request),
        Request::ChangeAccess(change) => cluster(ClusterCommand::ChangeAccess(change)),
        Request::RecordBackup(taken) => cluster(ClusterCommand::RecordBackup(taken)),
        Request::Access(consistency) => {
            read_system(consistency, |system| Reply::Access(system.access_list()))
        }
    })
}

fn plan_slot(request: SlotRequest) -> Planned {
    let named = |name: &str| {
        PolicySlot::named(name).ok_or_else(|| RequestError::NotFound(format!("slot `{name}`")))
    };
    Ok(match request {
        SlotRequest::Stats(name) => {
            let slot = named(&name)?;
            Plan::deliver(move |id| ToPlugins::LocalStats(id, slot))
        }
        SlotRequest::CanaryStats(name) => {
            let slot = named(&name)?;
            Plan::deliver(move |id| ToPlugins::ClusterStats(id, slot)).at(Target::SYSTEM)
        }
        SlotRequest::Decisions(name, limit) => {
            let slot = named(&name)?;
            Plan::deliver(move |id| Message::ListSlotDecisions(id, slot, size(limit)))
        }
        SlotRequest::Remove(name) => Plan::propose(SYSTEM, SystemCommand::RemoveSlot(name)),
    })
}

fn read_system(
    consistency: Consistency,
    read: impl FnOnce(&Ledger) -> Reply + Send + 'static,
) -> Plan {
    Plan::read(consistency, [SYSTEM], |cx, _stale| Ok(read(cx.view.system())))
}

fn invalid(reason: &str) -> RequestError {
    RequestError::Invalid(reason.to_owned())
}

fn size(limit: u32) -> usize {
    usize::try_from(limit).unwrap_or(usize::MAX)
}
