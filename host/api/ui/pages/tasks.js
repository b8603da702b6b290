// The list of runs, which are the tasks without a parent, or of all tasks.

import { get, post } from "../api.js";
import { h } from "../dom.js";
import { NONE, count, duration, firstLine, plural, sum } from "../format.js";
import {
  PAGE_SIZE,
  action,
  badge,
  card,
  caveat,
  empty,
  filters,
  heading,
  href,
  labels,
  link,
  mono,
  notice,
  ownLabels,
  pager,
  shortVersion,
  table,
  tabs,
  tags,
  taskBadge,
  time,
  values,
} from "../widgets.js";
import { findFailing } from "./failing.js";
import { retryRefusals } from "./retries.js";
import { retryButton } from "./task-actions.js";

/** The most requests for one page. Each examines 10,000 tasks, which may all be children. */
const SEARCHES_MAX = 6;

/** The queues that one request returns. A paused queue beyond them is not marked. */
const QUEUES_MAX = 1000;
/** Not a state: a paused run is `retrying`, and is counted there. */
const PAUSED = "paused";
/** Not a state either: a run is queued or leased between the tries of a step. */
const FAILING = "failing";

const STATES = [
  ["", "All"],
  ["queued", "Queued"],
  ["leased", "Leased"],
  ["retrying", "Retrying"],
  [FAILING, "Failing runs"],
  [PAUSED, "Paused runs"],
  ["completed", "Completed"],
  ["dead-letter", "Dead letters"],
  ["cancelled", "Cancelled"],
];

function stateTabs(route, counts) {
  const total = (state) => (state ? (counts[state] ?? 0) : sum(Object.values(counts)));
  const option = ([state, label]) =>
    state === PAUSED || state === FAILING
      ? [state, label]
      : [state, label, " ", h("small", null, count(total(state)))];
  return tabs(route, "Task states", "state", STATES.map(option));
}

/** Why a retry of `selection` has skipped tasks. It only counts them, but they still match. */
async function skipReasons(selection) {
  const { tasks } = await get("/v1/tasks", { ...selection, limit: PAGE_SIZE });
  const refusals = await retryRefusals(tasks);
  const reasonOf = ({ id, run }) =>
    refusals.get(id) ??
    (selection.paused && run?.until_retry && "it may have had its effect, so retry it by itself");

  return [...new Set(tasks.map(reasonOf).filter(Boolean))];
}

function retrySummary({ count, skipped, reasons }) {
  const queued = `Queued ${plural(count, "task")} again.`;
  if (!skipped) return queued;

  const why = reasons.length
    ? `${skipped === 1 ? "" : ", such as a task"} because ${reasons.join(", or because ")}.`
    : ". Press Retry on a task for its reason.";
  return caveat(`${queued} Skipped ${plural(skipped, "task")}${why}`);
}

/** `selection` has the list's filters, so the button retries no task that they hide. */
function retryAllButton(selection, isNarrowed) {
  const { namespace, queue, paused } = selection;
  const what = paused ? "paused run" : "dead letter";
  const which = isNarrowed ? " that matches the filters" : "";
  const scope = queue ? `the queue ${queue}` : `namespace ${namespace}`;

  return action("Retry all", {
    question: `Queue every ${what}${which} in ${scope} again, including child tasks?`,
    run: async () => {
      const result = await post("/v1/tasks:retry", selection);
      // The retry has been made, so a failed read must not report it as failed.
      const reasons = result.skipped ? await skipReasons(selection).catch(() => []) : [];
      return { ...result, reasons };
    },
    done: retrySummary,
    style: "primary",
  });
}

/** The names of the paused queues, if any of `tasks` could be held by one. */
async function pausedQueues(namespace, tasks) {
  if (tasks.every((task) => task.finished)) return new Set();

  const { queues } = await get("/v1/queues", { namespace, limit: QUEUES_MAX });
  return new Set(queues.filter((queue) => queue.paused).map((queue) => queue.name));
}

/** Continues a search until it has filled a page. */
async function search(query) {
  const page = { tasks: [], cursor: query.cursor, skipped: 0 };
  for (let searches = query.roots ? SEARCHES_MAX : 1; searches > 0; searches--) {
    const limit = PAGE_SIZE - page.tasks.length;
    const { tasks, cursor, counts, skipped } = await get("/v1/tasks", {
      ...query,
      cursor: page.cursor,
      limit,
    });
    Object.assign(page, { tasks: [...page.tasks, ...tasks], cursor, counts });
    page.skipped += skipped?.count ?? 0;
    if (!cursor || tasks.length === limit) break;
  }
  return page;
}

function childrenToggle({ path, params }) {
  const target = href(path, { ...params, children: params.children ? null : true, cursor: null });
  return h("a.button", { href: target }, params.children ? "Hide children" : "Show children");
}

/** A task's id, above its session, its idempotency key or its name in its parent's journal. */
function identity({ id, spec, workflow }, { namespace }) {
  const name = spec.session ?? spec.idempotency_key ?? workflow?.name;
  return [link(["tasks", id], { namespace }, h("code.id", null, id)), name && h("div", null, name)];
}

function progress({ workflow }) {
  if (!workflow?.entries) return NONE;
  const { settled, entries } = workflow;
  return [
    h("progress", { max: entries, value: settled, "aria-label": "Settled entries" }),
    ` ${count(settled)} of ${count(entries)}`,
  ];
}

function failingCell(task) {
  const { step, tries } = task.run?.failing ?? {};
  if (!step) return NONE;
  return [mono(step), h("div.muted", null, `failed ${plural(tries, "time")}`)];
}

function subtitle({ namespace, params }) {
  if (params.state === PAUSED) {
    return `Runs and children in namespace ${namespace} that paused after a failure. Tasks in a paused queue are under Queued.`;
  }
  if (params.state === FAILING) {
    return `Tasks in namespace ${namespace} whose latest attempt or step failed, and that are still being retried.`;
  }
  if (params.children) return `All tasks in namespace ${namespace}, newest first.`;
  return `Runs in namespace ${namespace}, newest first. The counts include their children.`;
}

export async function tasks(route) {
  const { namespace, params } = route;
  const { state, queue, cursor, idempotency_key } = params;
  const [capability, label] = [values(params.capability), values(params.label)];
  const isPaused = state === PAUSED;
  const isFailing = state === FAILING;
  const status = isPaused ? { paused: true } : !isFailing && { state };
  const selection = { namespace, queue, capability, label, ...status };

  const query = { ...selection, idempotency_key, cursor, order: "newest" };
  // The parent of a failing or paused child only waits, so a list of runs would hide the failure.
  const roots = params.children || isPaused ? null : true;
  const page = await (isFailing ? findFailing(query) : search({ ...query, roots }));
  const held = await pausedQueues(namespace, page.tasks);
  const queueCell = ({ spec, finished }) => [
    spec.queue,
    !finished && held.has(spec.queue) && [" ", badge("paused", "queue paused")],
  ];

  const any = (has) => page.tasks.some(has);
  const hasLabels = any((task) => Object.keys(ownLabels(task.spec)).length > 0);
  const isFailures = isPaused || state === "dead-letter";
  if (isFailures) route.state.refusals = await retryRefusals(page.tasks, route.state.refusals);
  const retryCell = (task) => {
    const refusal = route.state.refusals.get(task.id);
    if (!refusal) return retryButton(task);
    return h("small.muted", { title: `Because ${refusal}` }, "No retry");
  };
  const errorCell = ({ error, run }) =>
    h("span.clamp", null, firstLine(error ?? run?.failing?.error ?? ""));
  const hasOtherFilters = params.capability || params.label || idempotency_key;
  // A retry cannot select by idempotency key.
  const canRetryAll = isFailures && page.tasks.length > 0 && !idempotency_key;
  const isFiltered = state || queue || cursor || hasOtherFilters;
  // A workflow's count includes its wake-ups.
  const attemptsTitle = any((task) => task.workflow?.entries) ? "Leases" : "Attempts";
  const nothing = page.cursor
    ? empty("No task on this page matches. The search continues on the next page.")
    : isFiltered
      ? empty("No task matches.")
      : empty("This namespace has no tasks. Submit one:", "quorate task submit -c echo -i hello");
  return [
    heading(
      "Tasks",
      subtitle(route),
      !isPaused && !isFailing && childrenToggle(route),
      canRetryAll && retryAllButton(selection, hasOtherFilters),
    ),
    page.skipped > 0 &&
      notice(
        "warn",
        `Skipped ${plural(page.skipped, "completed task")} whose pack is lost. Run `,
        mono("quorate doctor"),
        ".",
      ),
    stateTabs(route, page.counts),
    card(
      null,
      null,
      filters(route, [
        ["queue", "Queue"],
        ["capability", "Capability"],
        ["label", "Label, as key=value"],
        ["idempotency_key", "Idempotency key"],
      ]),
      table(
        page.tasks,
        (task) => task.id,
        [
          ["Task", (task) => identity(task, params)],
          !isPaused && ["State", taskBadge],
          !isPaused && any((task) => task.workflow?.entries) && ["Progress", progress, "tight"],
          ["Queue", queueCell],
          ["Capabilities", (task) => tags(task.spec.capabilities)],
          hasLabels && ["Labels", (task) => labels(ownLabels(task.spec))],
          isPaused && ["Version", ({ run }) => (run?.version ? shortVersion(run.version) : NONE)],
          (isPaused || isFailing) && ["Failing step", failingCell, "tight"],
          (isFailures || isFailing) && ["Error", errorCell],
          !isPaused && [attemptsTitle, (task) => count(task.attempts), "number"],
          isPaused
            ? ["Paused", (task) => time(task.run?.paused), "number"]
            : ["Submitted", (task) => time(task.created), "number"],
          !isFailures && !isFailing && [
            "Took",
            (task) => (task.finished ? duration(task.finished - task.created) : NONE),
            "number",
          ],
          isFailures && ["", retryCell, "control"],
        ],
        nothing,
      ),
      pager(route, page.cursor),
    ),
  ];
}
