// Nodes, the leaders of the Raft groups, and partitions, as the serving node sees them.

import { events, get, isLimited } from "../api.js";
import { NONE, count, duration } from "../format.js";
import {
  badge,
  card,
  describe,
  empty,
  heading,
  labels,
  mono,
  muted,
  notice,
  table,
  tags,
  time,
} from "../widgets.js";

/** The newest events are shown, and older ones are dropped. */
const EVENTS_SHOWN = 30;
/** Events that arrive within this time share one refresh. */
const EVENTS_DELAY_MS = 250;

const groupName = (group) => (group === 0 ? "system" : `shard g${group}`);

/** Follows the cluster's events into `state`. The next refresh reopens a stream that has ended. */
async function follow({ state, signal }) {
  if (state.following) return;
  state.following = true;
  const received = [];
  let timer;
  try {
    for await (const event of events("/v1/cluster/events", signal)) {
      if (received.unshift(event) > EVENTS_SHOWN) received.pop();
      state.events = received;
      if (event.event.startsWith("partition-"))
        state.partition = event.event === "partition-detected" && event;
      timer ??= setTimeout(() => {
        timer = null;
        dispatchEvent(new Event("refresh"));
      }, EVENTS_DELAY_MS);
    }
  } catch {
    // The page's other requests report an unreachable node.
  }
  state.following = false;
}

/** Each group as its most advanced replica reports it, with the views of all replicas. */
function groupsOf(reports) {
  const views = reports.flatMap((report) =>
    report.groups.map((group) => ({ ...group, node: report.node })),
  );
  return [...new Set(views.map((view) => view.group))]
    .sort((a, b) => a - b)
    .map((id) => {
      const replicas = views
        .filter((view) => view.group === id)
        .sort((a, b) => b.term - a.term || b.applied_index - a.applied_index);
      return { ...replicas[0], replicas };
    });
}

function eventText(event, name) {
  const list = (ids) => ids.map(name).join(", ");
  return [
    event.node != null && name(event.node),
    event.agent != null && `agent a${event.agent}`,
    event.replaces != null && `replaces a${event.replaces}`,
    event.reachable && `reachable: ${list(event.reachable)}`,
    event.unreachable && `unreachable: ${list(event.unreachable)}`,
    event.duration_ms && `for ${duration(event.duration_ms * 1000)}`,
    event.policy && `policy ${event.policy}`,
    event.reason,
  ]
    .filter(Boolean)
    .join(" · ");
}

export async function nodes(route) {
  if (!isLimited()) follow(route);
  const [{ members }, cluster] = await Promise.all([
    get("/v1/members"),
    get("/v1/cluster").catch((error) => ({ nodes: [], error })),
  ]);
  const name = (id) => members.find((member) => member.node === id)?.name ?? `n${id}`;
  const groups = groupsOf(cluster.nodes);
  const { partition } = route.state;
  const role = ({ node, role }) =>
    role === "server" && groups.length
      ? groups.some((group) => group.voters.includes(node))
        ? "voter"
        : "learner"
      : role;
  const lag = (group) =>
    group.applied_index - Math.min(...group.replicas.map((replica) => replica.applied_index));
  return [
    heading("Nodes", "Members, leaders and partitions, as seen by the node that serves this page."),
    cluster.error && notice("bad", describe(cluster.error)),
    partition &&
      notice(
        partition.quorum ? "warn" : "bad",
        `Partition: this node cannot reach ${partition.unreachable.map(name).join(", ")}. Its side ${partition.quorum ? "has a" : "has no"} quorum.`,
      ),
    card(
      "Members",
      null,
      table(members, (member) => member.node, [
        ["Node", (member) => [member.name, " ", muted(`n${member.node}`)], "tight"],
        ["Status", (member) => badge(member.status)],
        ["Role", role],
        [
          "Leads",
          (member) =>
            tags(
              groups
                .filter((group) => group.leader === member.node)
                .map((group) => groupName(group.group)),
            ),
        ],
        ["API", (member) => (member.api ? mono(member.api) : NONE)],
        ["Peer address", (member) => mono(member.address)],
        ["Labels", (member) => labels(member.labels)],
        [
          "Feature level",
          (member) =>
            count(cluster.nodes.find((report) => report.node === member.node)?.feature_level),
          "number",
        ],
      ]),
    ),
    card(
      "Raft groups",
      null,
      table(
        groups,
        (group) => group.group,
        [
          ["Group", (group) => groupName(group.group)],
          [
            "Leader",
            (group) =>
              group.leader == null ? badge("no leader") : badge("leader", name(group.leader)),
          ],
          ["Voters", (group) => tags(group.voters.map(name))],
          ["Learners", (group) => tags(group.learners.map(name))],
          ["Term", (group) => count(group.term), "number"],
          ["Applied index", (group) => count(group.applied_index), "number"],
          ["Largest lag", (group) => count(Math.max(0, lag(group))), "number"],
        ],
        empty("No node has reported its groups."),
      ),
    ),
    !isLimited() &&
      card(
        "Failures and partitions",
        null,
        table(
          route.state.events ?? [],
          (event) => event.id,
          [
            ["Event", (event) => badge(event.event), "tight"],
            ["Details", (event) => eventText(event, name)],
            ["When", (event) => time(event.at), "number"],
          ],
          empty("This node has seen no failure or partition."),
        ),
      ),
  ];
}
