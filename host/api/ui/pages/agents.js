// The list of agents, and one agent.

import { get } from "../api.js";
import { h } from "../dom.js";
import { NONE, duration, percent, plural, sentence } from "../format.js";
import { readSlots, rolloutFor, rolloutState, servedBy, slotLink } from "../slots.js";
import {
  PAGE_SIZE,
  badge,
  card,
  empty,
  facts,
  filters,
  heading,
  labels,
  link,
  mono,
  muted,
  notice,
  pager,
  shortVersion,
  table,
  tabs,
  tags,
  tile,
  time,
  values,
} from "../widgets.js";

/** The agents that one page of a search examines, which is the most that the node returns. */
const SCAN_MAX = 1000;
const STATUSES = ["up", "paused", "suspect", "down", "ejected", "standby"];
/** The age at which policies see an agent's metrics as stale. */
const METRICS_TTL_MS = 10_000;

/** Significant digits, so that a small value is not rounded to zero. */
const metricFormat = new Intl.NumberFormat("en", { maximumSignificantDigits: 12 });

/** An agent that is alive but asks for no work is not shown as `up`. */
const statusOf = ({ status, paused }) => (status === "up" && paused ? "paused" : status);

const kind = ({ spec }) => (spec.hosted ? "hosted" : "external");

function takes({ spec, calls, passthrough }) {
  if (passthrough) return "tasks, calls and HTTP requests";
  return spec.hosted || calls ? "tasks and calls" : "tasks";
}

const latency = ({ reading }) => duration(reading?.latency_us || null);
/** An agent without any measurement has a latency of zero and a success rate of 100%. */
const success = ({ reading }) =>
  reading?.latency_us || reading?.success_ppm < 1e6 ? percent(reading.success_ppm / 1e6) : NONE;

/** The runs are those of the whole version, and not only of this agent. */
const versionRuns = (agent) => muted(plural(agent.version_runs ?? 0, "run"));

const versionCell = (agent) =>
  agent.version ? [shortVersion(agent.version), " ", versionRuns(agent)] : NONE;

/** Returns a function from a node's id to its name. */
export async function nodeNames() {
  const { members } = await get("/v1/members");
  return (id) => members.find((member) => member.node === id)?.name ?? `n${id}`;
}

/** One page of agents. The node cannot select by name or status, so that happens here. */
async function search({ namespace, params: { capability, cursor, name = "", status } }) {
  const limit = name || status ? SCAN_MAX : PAGE_SIZE;
  const page = await get("/v1/agents", {
    namespace,
    capability: values(capability),
    cursor,
    limit,
  });
  const found = page.agents.filter(
    (agent) =>
      (!status || statusOf(agent) === status) &&
      agent.spec.name.toLowerCase().includes(name.trim().toLowerCase()),
  );
  const agents = found.slice(0, PAGE_SIZE);
  return { agents, cursor: found.length > PAGE_SIZE ? `a${agents.at(-1).id}` : page.cursor };
}

async function list(route) {
  const { namespace, params } = route;
  const [page, nodeName] = await Promise.all([search(route), nodeNames()]);
  const isFiltered = params.name || params.status || params.capability || params.cursor;
  const slots = ({ leases, spec }) => [
    h("progress", { max: spec.slots, value: leases, "aria-hidden": "true" }),
    ` ${leases} / ${spec.slots}`,
  ];
  return [
    heading("Agents", `Hosted agents and external workers in namespace ${namespace}.`),
    tabs(route, "Agent statuses", "status", [
      ["", "All"],
      ...STATUSES.map((status) => [status, sentence(status)]),
    ]),
    card(
      null,
      null,
      filters(route, [
        ["name", "Name"],
        ["capability", "Capability"],
      ]),
      table(
        page.agents,
        (agent) => agent.id,
        [
          [
            "Agent",
            (agent) =>
              link(["agents", `a${agent.id}`], { namespace: params.namespace }, agent.spec.name),
          ],
          ["Status", (agent) => badge(statusOf(agent))],
          page.agents.some((agent) => agent.version) && ["Version", versionCell, "tight"],
          ["Kind", kind, "tight"],
          ["Node", (agent) => nodeName(agent.spec.node), "tight"],
          ["Capabilities", (agent) => tags(agent.spec.capabilities)],
          page.agents.some((agent) => agent.labels) && ["Labels", (agent) => labels(agent.labels)],
          ["Tasks", slots, "tight"],
          ["Latency", latency, "number"],
          ["Success", success, "number"],
          ["Last seen", (agent) => time(agent.last_seen), "number"],
        ],
        empty(
          page.cursor
            ? "No agent on this page matches. The search continues on the next page."
            : isFiltered
              ? "No agent matches."
              : "No agent is registered in this namespace.",
        ),
      ),
      pager(route, page.cursor),
    ),
  ];
}

function metricsCard({ metrics = {}, metrics_age_ms: ageMs }) {
  const isStale = ageMs >= METRICS_TTL_MS;
  const value = ([, number]) => {
    if (number === null) return badge("not-finite");

    const text = metricFormat.format(number);
    return isStale ? [badge("stale"), " ", muted(`was ${text}`)] : text;
  };

  return card(
    "Metrics",
    ageMs !== undefined && h("small.muted", null, `reported ${duration(ageMs * 1000)} ago`),
    table(
      Object.entries(metrics),
      ([name]) => name,
      [
        ["Metric", ([name]) => mono(name)],
        ["Value", value, "number"],
      ],
      empty("The agent reports no metrics."),
    ),
  );
}

function policiesCard({ namespace, capabilities }, slots, params) {
  const policy = (ofKind) => (capability) => {
    const work = { namespace, capability };
    const rolling = rolloutFor(ofKind, work);
    return [
      servedBy(ofKind, work, params),
      rolling && h("p", null, rolloutState(rolling), " in ", slotLink(rolling, params)),
    ];
  };

  return card(
    "Policies",
    h("small.muted", null, "for work that requires only that capability"),
    table(capabilities, (capability) => capability, [
      ["Capability", (capability) => tags([capability])],
      ["Balancer", policy(slots.balancer)],
      ["Failure policy", policy(slots.failure)],
    ]),
  );
}

async function one({ path, params }) {
  const [agent, nodeName, slots] = await Promise.all([
    get(`/v1/agents/${encodeURIComponent(path[1])}`),
    nodeNames(),
    readSlots(),
  ]);
  const { spec } = agent;
  const swarm = (name) => link(["swarms", name], { namespace: spec.namespace }, name);
  const deployment = (name) => link(["deployments", name], { namespace: spec.namespace }, name);
  return [
    heading(
      [spec.name, " ", badge(statusOf(agent))],
      [link(["agents"], { namespace: params.namespace }, "Agents"), ` / a${agent.id}`],
    ),
    agent.reason && notice("warn", agent.reason),
    h(
      "div.tiles",
      null,
      tile("Tasks", agent.leases, `concurrency ${spec.slots}`),
      tile("Latency", latency(agent), "recent average"),
      tile(
        "Success",
        success(agent),
        spec.hosted ? "of recent work" : "of calls, or self-reported",
      ),
      tile("Last seen", time(agent.last_seen), `on ${nodeName(spec.node)}`),
    ),
    card(
      "Details",
      null,
      facts([
        ["Id", [mono(`a${agent.id}`), `, incarnation ${agent.incarnation}`]],
        ["Namespace", spec.namespace],
        ["Kind", kind(agent)],
        ["Version", agent.version && [mono(agent.version), " ", versionRuns(agent)]],
        ["Capabilities", tags(spec.capabilities)],
        ["Labels", labels(agent.labels)],
        ["Weight", agent.weight ?? 1],
        ["Takes", takes(agent)],
        ["Queues", agent.queues ? tags(agent.queues) : "all"],
        ["Swarms", agent.swarms && h("span.tags", null, agent.swarms.map(swarm))],
        ["Deployment", agent.deployment && deployment(agent.deployment)],
        ["Standby for", agent.standby_for],
      ]),
    ),
    metricsCard(agent),
    policiesCard(spec, slots, params),
  ];
}

export const agents = (route) => (route.path[1] ? one(route) : list(route));
