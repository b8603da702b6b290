// The list of swarms, and the members of one.

import { get, segment } from "../api.js";
import { NONE, count, plural } from "../format.js";
import { badge, card, empty, heading, link, pager, slice, table, time } from "../widgets.js";
import { nodeNames } from "./agents.js";

async function list(route) {
  const { namespace, params } = route;
  const [rows, next] = slice((await get("/v1/swarms", { namespace })).swarms, params);
  const scope = { namespace: params.namespace };
  return [
    heading(
      "Swarms",
      `Named groups of agents in namespace ${namespace}, each with an elected leader.`,
    ),
    card(
      null,
      null,
      table(
        rows,
        (swarm) => swarm.name,
        [
          ["Swarm", (swarm) => link(["swarms", swarm.name], scope, swarm.name)],
          ["Status", (swarm) => badge(swarm.leader ? "active" : "no leader")],
          [
            "Leader",
            ({ leader }) =>
              leader ? link(["agents", `a${leader.agent}`], scope, leader.name) : NONE,
          ],
          ["Members", (swarm) => count(swarm.members), "number"],
          ["Elected", (swarm) => time(swarm.leader?.since), "number"],
        ],
        empty("This namespace has no swarms. Create one:", "quorate swarm join SWARM AGENT"),
      ),
      pager(route, next),
    ),
  ];
}

async function one(route) {
  const { namespace, params, path } = route;
  const [swarm, nodeName] = await Promise.all([
    get(`/v1/swarms/${segment(path[1])}`, { namespace }),
    nodeNames(),
  ]);
  const [rows, next] = slice(swarm.members, params);
  const scope = { namespace: params.namespace };
  const leadership = swarm.leader
    ? `led by ${swarm.leader.name} with fencing token ${swarm.leader.token}`
    : "no leader";
  return [
    heading(swarm.name, [
      link(["swarms"], scope, "Swarms"),
      ` / ${plural(swarm.members.length, "member")}, ${leadership}`,
    ]),
    card(
      "Members",
      null,
      table(
        rows,
        (member) => member.id,
        [
          ["Agent", (member) => link(["agents", `a${member.id}`], scope, member.name)],
          ["Status", (member) => badge(member.status)],
          ["Role", (member) => badge(member.id === swarm.leader?.agent ? "leader" : "member")],
          ["Kind", (member) => (member.hosted ? "hosted" : "external")],
          ["Node", (member) => nodeName(member.node)],
        ],
        empty("The swarm has no members."),
      ),
      pager(route, next),
    ),
  ];
}

export const swarms = (route) => (route.path[1] ? one(route) : list(route));
