// One task: its journal, its timeline, the reasons for each step, its events, input and result.

import { get, unlessMissing } from "../api.js";
import { h } from "../dom.js";
import { count, date, duration, firstLine, payload, percent, plural, sentence } from "../format.js";
import {
  card,
  facts,
  heading,
  labels,
  link,
  mono,
  muted,
  notice,
  ownLabels,
  tags,
  taskBadge,
  tone,
} from "../widgets.js";
import { taskEvents } from "./events.js";
import { divergence, journalCard, journalRows, readJournal } from "./journal.js";
import { isUnderway, taskOutput } from "./output.js";
import { isRetryState, retryRefusal } from "./retries.js";
import { runFacts, runNotices } from "./run-status.js";
import { stopButton } from "./session-actions.js";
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
  const lookUp = async (id) => {
    const agent = await get(`/v1/agents/a${id}`).catch(unlessMissing);
    state.names.set(id, agent?.spec.name);
  };
  // The next refresh repeats a request that has failed.
  await Promise.allSettled([...unknown].map(lookUp));
  return state.names;
}

const policyName = (name, epoch, fallback) => [
  mono(name),
  ` (epoch ${epoch}${fallback ? ", native fallback" : ""})`,
];

/** The stack trace of `reason`, unless it is among those `shown`, to which it is added. */
function stackTrace(reason, shown) {
  const trace = reason.slice(firstLine(reason).length + 1);
  if (!trace) return null;
  if (shown.has(trace)) return muted("The stack trace is the same as in an earlier attempt.");

  shown.add(trace);
  return h("pre", { tabindex: 0, "aria-label": "Stack trace" }, trace);
}

const isSuspended = (decision) => decision.ended === SUSPENDED;

/** The leases that are too old for the cluster to have kept their decisions. */
const forgottenLeases = (task, why) => Math.max(task.attempts - why.decisions.length, 0);

/** Groups consecutive suspensions. Every other decision is a group of its own. */
function groupSuspensions(decisions) {
  const groups = [];
  for (const decision of decisions) {
    const last = groups.at(-1);
    if (last && isSuspended(last[0]) && isSuspended(decision)) last.push(decision);
    else groups.push([decision]);
  }
  return groups;
}

/** `task.attempts` counts leases. One that follows a suspension is a wake-up, not a new attempt. */
function attemptFacts(task, why) {
  const limit = task.spec.retry.attempts_max;
  if (!task.workflow && !task.run?.pauses) {
    return [["Attempts", `${task.attempts} made, ${task.failures} failed, limit ${limit}`]];
  }

  const wakeUps = why.decisions.slice(0, -1).filter(isSuspended).length;
  const attempts = task.attempts - wakeUps;
  // A workflow's progress resets its failures.
  const failures = [
    "Failures",
    task.run?.pauses ? `${task.failures} in a row` : `${task.failures} in a row, limit ${limit}`,
  ];
  const forgotten = forgottenLeases(task, why);
  if (!forgotten) return [["Attempts", count(attempts)], ["Wake-ups", count(wakeUps)], failures];

  // Each of the forgotten leases may have ended in a suspension.
  const kept = `Only the latest ${why.decisions.length} of ${count(task.attempts)} leases are kept.`;
  return [
    ["Attempts", `At least ${count(attempts - forgotten)}`],
    ["Wake-ups", [`At least ${count(wakeUps)}. `, muted(kept)]],
    failures,
  ];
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
  const agentLink = (agent) =>
    names.get(agent)
      ? link(["agents", `a${agent}`], { namespace: params.namespace }, nameOf(agent))
      : nameOf(agent);

  const traces = new Set();
  const attempt = (decision) => {
    const { agent, reading, ended } = decision;
    const recovery = why.recoveries?.find(({ token }) => token === decision.token);
    const isLast = decision === why.decisions.at(-1);
    const hasFailed = ended && ended !== SUSPENDED;
    const kind = isLast && task.state === "completed" ? "good" : hasFailed ? "warn" : "info";
    return step(
      kind,
      decision.at,
      ["Leased to ", agentLink(agent)],
      muted(
        "The balancer ",
        policyName(decision.policy, decision.policy_epoch, decision.fallback),
        ` chose it from ${plural(decision.candidates, "candidate")}. It had ${reading.in_flight} in flight and ${percent(reading.success_ppm / 1e6)} success.`,
      ),
      ended && kind !== "good" && sentence(firstLine(ended)),
      ended && stackTrace(ended, traces),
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

  const suspensions = (group) => {
    const agents = [...new Set(group.map((decision) => decision.agent))];
    return step(
      "info",
      group[0].at,
      `Suspended ${group.length} times`,
      muted(
        "Leased to ",
        agents.map((agent, index) => [index > 0 && ", ", agentLink(agent)]),
        `. Each lease ended in a wait. The last began at +${duration(group.at(-1).at - task.created)}.`,
      ),
    );
  };
  const item = (group) => (group.length > 1 ? suspensions(group) : attempt(group[0]));

  const forgotten = forgottenLeases(task, why);
  return h(
    "ol.timeline",
    null,
    step("plain", task.created, SUBMITTED, muted(`The task entered the queue ${task.spec.queue}.`)),
    forgotten > 0 && h("li.plain", null, muted(`${plural(forgotten, "earlier lease")}, not kept`)),
    groupSuspensions(why.decisions).map(item),
    task.run?.paused && step("warn", task.run.paused, "Paused"),
    task.finished &&
      step(
        tone(task.state),
        task.finished,
        ENDINGS[task.state] ?? task.state,
        task.state !== "completed" && task.error && firstLine(task.error),
      ),
  );
}

function sessionOf({ namespace, capabilities: [capability], session: name }) {
  return { namespace, capability, name };
}

function sessionLink({ namespace, capability, name }) {
  return link(["sessions", capability, name], { namespace }, name);
}

export async function task(route) {
  const path = `/v1/tasks/${encodeURIComponent(route.path[1])}`;
  const [task, why] = await Promise.all([get(path), get(`${path}/why`)]);
  const { spec, workflow } = task;
  const [journal, names, { progress }] = await Promise.all([
    readJournal(task),
    agentNames(route, why.decisions),
    isUnderway(task) ? get(`${path}/progress`).catch(() => ({})) : {},
  ]);

  const refusal = isRetryState(task) && (await retryRefusal(task, journal));
  const canRetry = isRetryState(task) && !refusal;

  const entries = journalRows(task, journal, why.decisions.at(-1)?.at);
  const diverged = divergence(journal);
  const { namespace } = route.params;
  const { [LABEL_FAIRNESS_KEY]: fairnessKey, ...otherLabels } = ownLabels(spec);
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
      !task.finished && workflow && signalButton(task, entries, () => readJournal(task)),
      canRetry && retryButton(task, "primary"),
      !task.finished && spec.session && stopButton(sessionOf(spec), task.id),
      !task.finished && cancelButton(task),
    ),
    runNotices(task, why.waits),
    refusal && notice("info", `This task cannot be retried, because ${refusal}.`),
    diverged && notice("warn", h("strong", null, "A replay diverged: "), diverged),
    why.suspected &&
      notice("warn", "This task is suspected of crashing its worker. It runs alone after a second loss."),
    progress &&
      notice(
        "info",
        h("progress", { max: 1e6, value: progress.done_ppm, "aria-label": "Progress" }),
        ` ${percent(progress.done_ppm / 1e6)} ${progress.note}`,
      ),
    entries.length > 0 && (await journalCard(route, task, entries, canRetry)),
    h(
      "div.columns",
      null,
      h(
        "div.stack",
        null,
        taskEvents(route, path, task),
        taskOutput(route, path, task),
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
          ["Session", spec.session && sessionLink(sessionOf(spec))],
          ["Queue", spec.queue],
          ["Capabilities", tags(spec.capabilities)],
          ["Labels", Object.keys(otherLabels).length > 0 && labels(otherLabels)],
          ["Priority", spec.priority],
          ["Fairness key", fairnessKey && mono(fairnessKey)],
          ...runFacts(task),
          ...attemptFacts(task, why),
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
