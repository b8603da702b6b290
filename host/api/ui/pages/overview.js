// The overview: headline figures, live charts and queues.

import { get, isLimited, post, segment } from "../api.js";
import { chart } from "../chart.js";
import { h } from "../dom.js";
import { compact, count, duration, sum } from "../format.js";
import { samples } from "../samples.js";
import {
  PAGE_SIZE,
  action,
  badge,
  card,
  describe,
  empty,
  heading,
  href,
  link,
  mono,
  notice,
  pager,
  table,
  tile,
  withCode,
} from "../widgets.js";

const LATENCY_AXIS_US_MIN = 5000;
/** A diagnosis asks every node, so it is repeated less often than the page is refreshed. */
const DIAGNOSIS_MS = 10_000;

/** Returns the latest findings. The next ones can take seconds, so the page does not wait for them. */
function findings(state) {
  if (!isLimited() && !(Date.now() < state.diagnoseAt)) {
    state.diagnoseAt = Date.now() + DIAGNOSIS_MS;
    get("/v1/cluster/diagnosis").then(
      (diagnosis) => (state.findings = diagnosis.findings),
      () => (state.findings = []),
    );
  }
  return state.findings ?? [];
}

const findingsCard = (found) =>
  card(
    "Findings",
    mono("quorate doctor"),
    found.map(({ severity, summary, cause, repair }) =>
      notice(
        severity === "problem" ? "warn" : "info",
        h("strong", null, withCode(summary)),
        h("br"),
        "Cause: ",
        withCode(cause),
        h("br"),
        "Repair: ",
        withCode(repair),
      ),
    ),
  );

function charts() {
  return h(
    "div.charts",
    null,
    chart(
      "Throughput",
      "per second",
      samples,
      [
        ["completed", "Tasks"],
        ["calls", "Calls"],
        ["failed", "Dead letters"],
      ],
      compact,
    ),
    chart(
      "Queue depth",
      "tasks",
      samples,
      [
        ["queued", "Queued"],
        ["leased", "Running"],
        ["retrying", "Retrying"],
      ],
      compact,
    ),
    chart(
      "Latency",
      "of tasks",
      samples,
      [
        ["runP50", "Run p50"],
        ["runP99", "Run p99"],
        ["waitP99", "Wait p99"],
      ],
      duration,
      LATENCY_AXIS_US_MIN,
    ),
  );
}

function queueTable({ queues, cursor }, route) {
  const { namespace, params } = route;
  const toggle = ({ name, paused }) =>
    action(paused ? "Resume" : "Pause", {
      question:
        !paused &&
        `Pause the queue ${name}? Running tasks finish, but no others start until you resume it.`,
      run: () => post(`/v1/queues/${segment(name)}/${paused ? "resume" : "pause"}`, { namespace }),
      done: `The queue ${name} is ${paused ? "active again" : "paused"}.`,
    });
  return card(
    "Queues",
    null,
    table(
      queues,
      (queue) => queue.name,
      [
        [
          "Queue",
          (queue) =>
            link(
              ["tasks"],
              { namespace: params.namespace, queue: queue.name, children: true },
              queue.name,
            ),
        ],
        ["Status", (queue) => badge(queue.paused ? "paused" : "active")],
        ["Depth", (queue) => count(queue.depth), "number"],
        ["Running", (queue) => count(queue.counts.leased ?? 0), "number"],
        ["Delayed", (queue) => count(queue.delayed), "number"],
        ["Dead letters", (queue) => count(queue.counts["dead-letter"] ?? 0), "number"],
        [
          "Longest wait",
          (queue) => duration(queue.oldest_age_ms == null ? null : queue.oldest_age_ms * 1000),
          "number",
        ],
        ["", toggle, "control"],
      ],
      empty("No queue has tasks. Submit one:", "quorate task submit -c echo -i hello"),
    ),
    pager(route, cursor),
  );
}

export async function overview(route) {
  const { namespace, params } = route;
  // Only the member list is readable without a quorum, and the page must still show it then.
  const [{ members }, page, listing] = await Promise.all([
    get("/v1/members"),
    get("/v1/tasks", { namespace, limit: 1 }).catch((error) => ({ error })),
    get("/v1/queues", { namespace, cursor: params.cursor, limit: PAGE_SIZE }).catch((error) => ({
      error,
    })),
  ]);
  const error = page.error ?? listing.error;
  const alive = members.filter((member) => member.status === "alive").length;
  const isWorkerNode = samples.at(-1)?.isWorkerNode;
  const agents = samples.at(-1)?.agents;
  const to = (name, more) => href([name], { namespace: params.namespace, ...more });
  const tasks = (label, state, note) =>
    tile(
      label,
      count(page.counts && (page.counts[state] ?? 0)),
      note,
      to("tasks", { state, children: true }),
    );
  const found = findings(route.state);
  const problems = found.filter((finding) => finding.severity === "problem").length;
  const health = [
    alive === members.length
      ? badge("healthy", "All nodes alive")
      : badge("down", `${members.length - alive} of ${members.length} nodes unreachable`),
    problems > 0 && badge("down", problems === 1 ? "1 problem" : `${problems} problems`),
  ];
  return [
    heading(
      "Overview",
      isLimited()
        ? `Tasks and queues in namespace ${namespace}. Charts need a token without a namespace limit.`
        : isWorkerNode
          ? `Tasks and queues in namespace ${namespace}.`
          : `Charts cover the whole cluster. Task counts and queues are for namespace ${namespace}.`,
      health,
    ),
    error && notice("bad", describe(error)),
    found.length > 0 && findingsCard(found),
    h(
      "div.tiles",
      null,
      tile("Nodes", count(alive), `alive, of ${count(members.length)}`, to("nodes")),
      !isLimited() &&
        !isWorkerNode &&
        tile(
          "Agents",
          count(agents && (agents.up ?? 0)),
          `in service, of ${count(agents && sum(Object.values(agents)))}`,
          to("agents"),
        ),
      tasks("Queued", "queued", "waiting for an agent"),
      tasks("Running", "leased", "leased to an agent"),
      tasks("Completed", "completed", "within retention"),
      tasks("Dead letters", "dead-letter", "out of attempts or time"),
    ),
    !isLimited() &&
      (isWorkerNode
        ? notice(
            "info",
            "A worker node has no figures for the whole cluster. Open the dashboard of a server for the charts.",
          )
        : charts()),
    listing.queues && queueTable(listing, route),
  ];
}
