// The list of tasks.

import { get, post } from "../api.js";
import { h } from "../dom.js";
import { NONE, count, duration, plural, sum } from "../format.js";
import {
  PAGE_SIZE,
  action,
  badge,
  card,
  empty,
  filters,
  heading,
  link,
  mono,
  pager,
  table,
  tabs,
  tags,
  time,
  values,
} from "../widgets.js";
import { firstLine, retryButton } from "./task.js";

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
    question: `Queue every dead letter in ${scope} again?`,
    run: () => post("/v1/tasks:retry", { namespace, queue, state: "dead-letter" }),
    done: ({ count, skipped }) =>
      `Queued ${plural(count, "task")} again.${skipped ? ` Skipped ${skipped} past their deadline.` : ""}`,
    style: "primary",
  });
}

export async function tasks(route) {
  const { namespace, params } = route;
  const { state, queue, cursor } = params;
  const [capability, label] = [values(params.capability), values(params.label)];
  const page = await get("/v1/tasks", {
    namespace,
    state,
    queue,
    capability,
    label,
    cursor,
    order: "newest",
    limit: PAGE_SIZE,
  });
  const isDeadLetters = state === "dead-letter";
  // The button selects by queue only, so it would retry tasks that the other filters hide.
  const canRetryAll = isDeadLetters && page.tasks.length > 0 && !params.capability && !params.label;
  const isFiltered = state || queue || cursor || params.capability || params.label;
  const nothing = page.cursor
    ? empty("No task on this page matches. The search continues on the next page.")
    : isFiltered
      ? empty("No task matches.")
      : empty("This namespace has no tasks. Submit one:", "quorate task submit -c echo -i hello");
  return [
    heading(
      "Tasks",
      `Durable work in namespace ${namespace}, newest first.`,
      canRetryAll && retryAllButton(namespace, queue),
    ),
    stateTabs(route, page.counts),
    card(
      null,
      null,
      filters(route, [
        ["queue", "Queue"],
        ["capability", "Capability"],
        ["label", "Label, as key=value"],
      ]),
      table(
        page.tasks,
        (task) => task.id,
        [
          [
            "Task",
            (task) => link(["tasks", task.id], { namespace: params.namespace }, mono(task.id)),
          ],
          ["State", (task) => badge(task.state)],
          ["Queue", (task) => task.spec.queue],
          ["Capabilities", (task) => tags(task.spec.capabilities)],
          isDeadLetters && ["Error", (task) => h("span.clamp", null, firstLine(task.error ?? ""))],
          ["Attempts", (task) => count(task.attempts), "number"],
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
