// The list of deployments, and the replicas of one.

import { get, segment } from "../api.js";
import { h } from "../dom.js";
import { NONE, count, sentence } from "../format.js";
import {
  badge,
  card,
  digest,
  empty,
  facts,
  heading,
  labels,
  link,
  notice,
  pager,
  slice,
  table,
} from "../widgets.js";
import { nodeNames } from "./agents.js";

/** A waiting deployment needs attention, unlike a waiting workflow. */
const stateBadge = ({ state }) => badge(state === "waiting" ? "blocked" : state, state);
const plugin = ({ plugin, version }) => (version ? `${plugin}@${version}` : plugin);
const replicas = ({ running, desired }) => `${count(running)} / ${count(desired)}`;
const reason = ({ reason }) => (reason ? h("span.clamp", null, sentence(reason)) : NONE);

async function list(route) {
  const { namespace, params } = route;
  const [rows, next] = slice((await get("/v1/deployments", { namespace })).deployments, params);
  const scope = { namespace: params.namespace };
  return [
    heading("Deployments", `Agents that the cluster places on its nodes, in namespace ${namespace}.`),
    card(
      null,
      null,
      table(
        rows,
        (row) => row.name,
        [
          ["Deployment", (row) => link(["deployments", row.name], scope, row.name)],
          ["State", stateBadge],
          ["Plugin", plugin],
          ["Replicas", replicas, "number"],
          ["Reason", reason],
        ],
        params.cursor
          ? empty("This page has no deployments.")
          : empty("This namespace has no deployments. Create one:", "quorate agent deploy FILE"),
      ),
      pager(route, next),
    ),
  ];
}

async function one(route) {
  const { namespace, params, path } = route;
  const [deployment, nodeName] = await Promise.all([
    get(`/v1/deployments/${segment(path[1])}`, { namespace }),
    nodeNames(),
  ]);
  const { spec, state } = deployment;
  const [rows, next] = slice(deployment.replicas ?? [], params);
  const scope = { namespace: params.namespace };
  const replica = ({ agent, name }) =>
    agent == null ? name : link(["agents", `a${agent}`], scope, name);
  return [
    heading(
      [deployment.name, " ", stateBadge(deployment)],
      [link(["deployments"], scope, "Deployments"), ` / ${deployment.name}`],
    ),
    deployment.reason &&
      (state === "waiting"
        ? notice("warn", h("strong", null, "Why it waits: "), deployment.reason)
        : notice("info", sentence(deployment.reason))),
    h(
      "div.columns",
      null,
      card(
        "Replicas",
        h("small.muted", null, `${replicas(deployment)} running`),
        table(
          rows,
          (row) => row.name,
          [
            ["Agent", replica],
            ["State", stateBadge],
            ["Node", (row) => nodeName(row.node), "tight"],
            ["Reason", reason],
          ],
          empty(params.cursor ? "This page has no replicas." : "No replica is placed on a node."),
        ),
        pager(route, next),
      ),
      card(
        "Details",
        null,
        facts([
          ["Plugin", plugin(deployment)],
          ["Digest", digest(deployment.digest)],
          ["Replicas", spec.replicas === "every-node" ? "one on each node" : count(spec.replicas)],
          ["Nodes", Object.keys(spec.on).length ? labels(spec.on) : "any"],
          ["Concurrency", count(spec.slots)],
        ]),
      ),
    ),
  ];
}

export const deployments = (route) => (route.path[1] ? one(route) : list(route));
