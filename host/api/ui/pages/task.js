// One task: its journal, its timeline, the reasons for each step, and its input and result.

import { get } from "../api.js";
import { h } from "../dom.js";
import { date, duration, firstLine, payload, percent, plural, sentence } from "../format.js";
import {
  card,
  facts,
  heading,
  labels,
  link,
  mono,
  muted,
  notice,
  tags,
  taskBadge,
  tone,
} from "../widgets.js";
import { journalCard, readJournal } from "./journal.js";
import { cancelButton, retryButton, signalButton } from "./task-actions.js";

const LABEL_FAIRNESS_KEY = "quorate.fairness-key";
const SUBMITTED = "Submitted";
/** The outcome of an attempt that ended in a wait. */
const SUSPENDED = "suspended";
const ENDINGS = {
  completed: "Completed",
  "dead-letter": "Became a dead letter",
  cancelled: "Cancelled",
};

/** The names of the agents that ran attempts, by id. A removed agent has none. */
async function agentNames({ state }, decisions) {
  state.names ??= new Map();
  const unknown = new Set(
    decisions.map((decision) => decision.agent).filter((id) => !state.names.has(id)),
  );
  const lookUp = (id) =>
    get(`/v1/agents/a${id}`).then(
      (agent) => agent.spec.name,
      () => null,
    );
  await Promise.all([...unknown].map(async (id) => state.names.set(id, await lookUp(id))));
  return state.names;
}

const policyName = (name, epoch, fallback) => [
  mono(name),
  ` (epoch ${epoch}${fallback ? ", native fallback" : ""})`,
];

function stackTrace(reason) {
  const trace = reason.slice(firstLine(reason).length + 1);
  return trace && h("pre", { tabindex: 0, "aria-label": "Stack trace" }, trace);
}

function timeline(task, why, names, params) {
  const step = (kind, at, title, ...details) =>
    h(
      `li.${kind}`,
      null,
      h(
        "div",
        null,
        h("strong", null, title),
        h(
          "time.muted",
          { title: date(at) },
          title === SUBMITTED ? date(at) : `+${duration(at - task.created)}`,
        ),
      ),
      details
        .filter(Boolean)
        .map((detail) => (detail.tagName === "PRE" ? detail : h("p", null, detail))),
    );
  const nameOf = (agent) => names.get(agent) ?? `agent a${agent}`;
  const attempt = (decision) => {
    const { agent, reading, ended } = decision;
    const recovery = why.recoveries?.find(({ token }) => token === decision.token);
    const name = names.get(agent);
    const isLast = decision === why.decisions.at(-1);
    const hasFailed = ended && ended !== SUSPENDED;
    const kind = isLast && task.state === "completed" ? "good" : hasFailed ? "warn" : "info";
    return step(
      kind,
      decision.at,
      [
        "Leased to ",
        name ? link(["agents", `a${agent}`], { namespace: params.namespace }, name) : nameOf(agent),
      ],
      muted(
        "The balancer ",
        policyName(decision.policy, decision.policy_epoch, decision.fallback),
        ` chose it from ${plural(decision.candidates, "candidate")}. It had ${reading.in_flight} in flight and ${percent(reading.success_ppm / 1e6)} success.`,
      ),
      ended && kind !== "good" && sentence(firstLine(ended)),
      ended && stackTrace(ended),
      recovery &&
        muted(
          "The failure policy ",
          policyName(recovery.policy, recovery.epoch, recovery.fallback),
          ` decided: ${recovery.actions.join(", ")}`,
          recovery.delay_ms ? `, after ${duration(recovery.delay_ms * 1000)}.` : ".",
          recovery.avoid != null && ` The next attempt avoids ${nameOf(recovery.avoid)}.`,
        ),
    );
  };
  return h(
    "ol.timeline",
    null,
    step("plain", task.created, SUBMITTED, muted(`The task entered the queue ${task.spec.queue}.`)),
    why.decisions.map(attempt),
    task.finished &&
      step(
        tone(task.state),
        task.finished,
        ENDINGS[task.state] ?? task.state,
        task.state !== "completed" && task.error && firstLine(task.error),
      ),
  );
}

export async function task(route) {
  const path = `/v1/tasks/${encodeURIComponent(route.path[1])}`;
  const [task, why] = await Promise.all([get(path), get(`${path}/why`)]);
  const { spec, state, workflow } = task;
  const [entries, names, { progress }] = await Promise.all([
    readJournal(task),
    agentNames(route, why.decisions),
    state === "leased" ? get(`${path}/progress`).catch(() => ({})) : {},
  ]);
  const { namespace } = route.params;
  const { [LABEL_FAIRNESS_KEY]: fairnessKey, ...otherLabels } = spec.labels ?? {};
  const text = (value) => h("pre", { tabindex: 0 }, payload(value));
  return [
    heading(
      [mono(task.id), " ", taskBadge(task)],
      [
        link(["tasks"], { namespace }, "Tasks"),
        " / ",
        workflow?.parent
          ? [link(["tasks", workflow.parent], { namespace }, mono(workflow.parent)), " / "]
          : null,
        workflow?.name ?? spec.queue,
      ],
      !task.finished && workflow && signalButton(task, entries),
      ["dead-letter", "cancelled", "retrying"].includes(state) && retryButton(task, "primary"),
      !task.finished && cancelButton(task),
    ),
    why.waits && notice("info", h("strong", null, "Why it waits: "), why.waits),
    why.suspected &&
      notice("warn", "This task is suspected of crashing its worker. It runs alone after a second loss."),
    progress &&
      notice(
        "info",
        h("progress", { max: 1e6, value: progress.done_ppm, "aria-label": "Progress" }),
        ` ${percent(progress.done_ppm / 1e6)} ${progress.note}`,
      ),
    state === "dead-letter" && workflow && task.error && notice("bad", firstLine(task.error)),
    entries.length > 0 && (await journalCard(route, task, entries)),
    h(
      "div.columns",
      null,
      h(
        "div.stack",
        null,
        card(
          "Timeline",
          h("small.muted", null, "what happened, and why"),
          timeline(task, why, names, route.params),
        ),
        task.result && card("Result", null, text(task.result)),
        card("Input", h("small.muted", null, spec.content_type), text(spec.input)),
      ),
      card(
        "Details",
        null,
        facts([
          ["Namespace", spec.namespace],
          ["Queue", spec.queue],
          ["Capabilities", tags(spec.capabilities)],
          ["Labels", Object.keys(otherLabels).length > 0 && labels(otherLabels)],
          ["Priority", spec.priority],
          ["Fairness key", fairnessKey && mono(fairnessKey)],
          [
            "Attempts",
            `${task.attempts} made, ${task.failures} failed, limit ${spec.retry.attempts_max}`,
          ],
          ["Not before", spec.not_before && date(spec.not_before)],
          ["Deadline", spec.deadline && date(spec.deadline)],
          ["Finished", task.finished && date(task.finished)],
          ["Idempotency key", spec.idempotency_key && mono(spec.idempotency_key)],
          ["Trace", mono(spec.trace)],
        ]),
      ),
    ),
  ];
}
