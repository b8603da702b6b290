// The list of runs, which are the tasks without a parent, or of all tasks.

import { get, post } from "../api.js";
import { h } from "../dom.js";
import { NONE, count, duration, firstLine, plural, sum } from "../format.js";
import {
  PAGE_SIZE,
  action,
  card,
  empty,
  filters,
  heading,
  href,
  labels,
  link,
  mono,
  notice,
  pager,
  table,
  tabs,
  tags,
  taskBadge,
  time,
  values,
} from "../widgets.js";
import { retryButton } from "./task-actions.js";

/** The most requests for one page. Each examines 10,000 tasks, which may all be children. */
const SEARCHES_MAX = 6;

const STATES = [
  ["", "All"],
  ["queued", "Queued"],
  ["leased", "Leased"],
  ["retrying", "Retrying"],
  ["completed", "Completed"],
  ["dead-letter", "Dead letters"],
  ["cancelled", "Cancelled"],
];

function stateTabs(route, counts) {
  const total = (state) => (state ? (counts[state] ?? 0) : sum(Object.values(counts)));
  const option = ([state, label]) => [state, label, " ", h("small", null, count(total(state)))];
  return tabs(route, "Task states", "state", STATES.map(option));
}

function retryAllButton(namespace, queue) {
  const scope = queue ? `the queue ${queue}` : `namespace ${namespace}`;
  return action("Retry all", {
    question: `Queue every dead letter in ${scope} again, including child tasks?`,
    run: () => post("/v1/tasks:retry", { namespace, queue, state: "dead-letter" }),
    done: ({ count, skipped }) =>
      `Queued ${plural(count, "task")} again.${skipped ? ` Skipped ${skipped} past their deadline.` : ""}`,
    style: "primary",
  });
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

/** A task's id, above its idempotency key or its name in its parent's journal. */
function identity({ id, spec, workflow }, { namespace }) {
  const name = spec.idempotency_key ?? workflow?.name;
  return [link(["tasks", id], { namespace }, mono(id)), name && h("div", null, name)];
}

function progress({ workflow }) {
  if (!workflow?.entries) return NONE;
  const { settled, entries } = workflow;
  return [
    h("progress", { max: entries, value: settled, "aria-label": "Settled entries" }),
    ` ${count(settled)} of ${count(entries)}`,
  ];
}

export async function tasks(route) {
  const { namespace, params } = route;
  const { state, queue, cursor, idempotency_key } = params;
  const [capability, label] = [values(params.capability), values(params.label)];
  const page = await search({
    namespace,
    state,
    queue,
    capability,
    label,
    idempotency_key,
    cursor,
    order: "newest",
    roots: params.children ? null : true,
  });
  const any = (has) => page.tasks.some(has);
  const isDeadLetters = state === "dead-letter";
  const hasOtherFilters = params.capability || params.label || idempotency_key;
  // The button selects by queue only, so it would retry tasks that the other filters hide.
  const canRetryAll = isDeadLetters && page.tasks.length > 0 && !hasOtherFilters;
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
      params.children
        ? `All tasks in namespace ${namespace}, newest first.`
        : `Runs in namespace ${namespace}, newest first. The counts include their children.`,
      childrenToggle(route),
      canRetryAll && retryAllButton(namespace, queue),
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
          ["State", taskBadge],
          any((task) => task.workflow?.entries) && ["Progress", progress, "tight"],
          ["Queue", (task) => task.spec.queue],
          ["Capabilities", (task) => tags(task.spec.capabilities)],
          any((task) => task.spec.labels) && ["Labels", (task) => labels(task.spec.labels)],
          isDeadLetters && ["Error", (task) => h("span.clamp", null, firstLine(task.error ?? ""))],
          [attemptsTitle, (task) => count(task.attempts), "number"],
          ["Submitted", (task) => time(task.created), "number"],
          !isDeadLetters && [
            "Took",
            (task) => (task.finished ? duration(task.finished - task.created) : NONE),
            "number",
          ],
          isDeadLetters && ["", (task) => retryButton(task), "control"],
        ],
        nothing,
      ),
      pager(route, page.cursor),
    ),
  ];
}
