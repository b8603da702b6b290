// The overview: headline figures, live charts and queues.

import { get, isLimited, post, segment } from "../api.js";
import { chart } from "../chart.js";
import { h } from "../dom.js";
import { compact, count, duration, plural, sum } from "../format.js";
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
import { SCAN_MAX, findFailing } from "./failing.js";

const LATENCY_AXIS_US_MIN = 5000;
/** A diagnosis asks every node, so it is repeated less often than the page is refreshed. */
const DIAGNOSIS_MS = 10_000;

/**
 * Returns the latest `findings` or `error`, and neither before the first answer. A diagnosis can
 * take seconds, so the page does not wait for it.
 */
function diagnosis({ state, signal }) {
  if (isLimited()) return { findings: [] };

  if (!(Date.now() < state.diagnoseAt)) {
    state.diagnoseAt = Infinity;
    get("/v1/cluster/diagnosis")
      .catch((error) => ({ error }))
      .then((answer) => {
        Object.assign(state, { diagnosis: answer, diagnoseAt: Date.now() + DIAGNOSIS_MS });
        if (!signal.aborted) dispatchEvent(new Event("refresh"));
      });
  }
  return state.diagnosis ?? {};
}

/** The namespace's task counts, and a page each of its failing, paused and suspended tasks. */
async function readWork(namespace) {
  const [failing, paused] = await Promise.all([
    findFailing({ namespace }),
    get("/v1/tasks", { namespace, paused: true, limit: SCAN_MAX }),
  ]);
  return { counts: failing.counts, failing, paused, suspended: failing.suspended };
}

/** The size of a search's result, which is a lower bound if the search has further pages. */
const found = (page) => count(page?.tasks.length) + (page?.cursor ? "+" : "");

function queuedNote(suspended) {
  if (!suspended?.tasks.length) return "waiting to run";
  return `${found(suspended)} waiting for a signal, a timer or another task`;
}

/** The badges beside the title. None is green unless every check has answered, and found nothing. */
function health(members, { findings, error }, work, to) {
  const lost = members.filter((member) => member.status !== "alive").length;
  const problems = findings?.filter((finding) => finding.severity === "problem").length;
  const runs = (state) => {
    const page = work[state];
    if (!page?.tasks.length) return null;

    const noun = found(page) === "1" ? "run" : "runs";
    const text = `${found(page)} ${state} ${noun}`;
    return h("a", { href: to("tasks", { state }) }, badge("paused", text));
  };

  const concerns = [
    lost > 0 && badge("down", `${lost} of ${members.length} nodes unreachable`),
    error && badge("failed", "Diagnosis failed"),
    !error && !findings && badge("pending", "Diagnosing…"),
    problems > 0 && badge("down", plural(problems, "problem")),
    work.error && badge("failed", "Tasks unavailable"),
    runs("failing"),
    runs("paused"),
  ].filter(Boolean);
  return [!lost && badge(concerns.length ? "plain" : "healthy", "All nodes alive"), concerns];
}

const findingsCard = (findings) =>
  card(
    "Findings",
    mono("quorate doctor"),
    findings.map(({ severity, summary, cause, repair }) =>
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
  const [{ members }, work, listing] = await Promise.all([
    get("/v1/members"),
    readWork(namespace).catch((error) => ({ error })),
    get("/v1/queues", { namespace, cursor: params.cursor, limit: PAGE_SIZE }).catch((error) => ({
      error,
    })),
  ]);
  const error = work.error ?? listing.error;
  const alive = members.filter((member) => member.status === "alive").length;
  const isWorkerNode = samples.at(-1)?.isWorkerNode;
  const agents = samples.at(-1)?.agents;
  const to = (name, more) => href([name], { namespace: params.namespace, ...more });
  const tasks = (label, state, note) =>
    tile(
      label,
      count(work.counts && (work.counts[state] ?? 0)),
      note,
      to("tasks", { state, children: true }),
    );
  const runs = (label, state, note) => tile(label, found(work[state]), note, to("tasks", { state }));
  const diagnosed = diagnosis(route);
  return [
    heading(
      "Overview",
      isLimited()
        ? `Tasks and queues in namespace ${namespace}. Charts need a token without a namespace limit.`
        : isWorkerNode
          ? `Tasks and queues in namespace ${namespace}.`
          : `Charts cover the whole cluster. Task counts and queues are for namespace ${namespace}.`,
      health(members, diagnosed, work, to),
    ),
    error && notice("bad", describe(error)),
    diagnosed.error &&
      notice(
        "bad",
        "The diagnosis failed, so problems may be missing here. ",
        describe(diagnosed.error),
      ),
    diagnosed.findings?.length > 0 && findingsCard(diagnosed.findings),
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
      tasks("Queued", "queued", queuedNote(work.suspended)),
      tasks("Running", "leased", "leased to an agent"),
      runs("Failing", "failing", "still being retried"),
      runs("Paused", "paused", "until a fix or a retry"),
      tasks("Completed", "completed", "within retention"),
      tasks("Dead letters", "dead-letter", "failed for good"),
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
