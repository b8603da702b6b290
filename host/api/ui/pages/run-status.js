// What holds a run up, and what became of its cancel. A task's page and a session's show it.

import { h } from "../dom.js";
import { date, firstLine, plural, sentence } from "../format.js";
import { mono, notice, time, withCode } from "../widgets.js";

/** The tone and the meaning of each outcome of a graceful cancel. */
const OUTCOMES = {
  compensated: ["info", "The handler has compensated."],
  completed: ["info", "The handler went on to return a result."],
  failed: ["bad", "The run ended without compensating. Check what its steps have done."],
  "out-of-time": ["bad", "The grace period ran out. Check what the run's steps have done."],
  aborted: ["warn", "Another cancel cut it short. Check what the run's steps have done."],
};

const strong = (...children) => h("strong", null, children);

const line = (...children) => h("span", null, children);

/** The failing step, and the task's error unless that only repeats the step's. */
function failureLines({ error, run }) {
  const { step, tries, error: stepError } = run?.failing ?? {};
  if (!step) return error && line(firstLine(error));

  // After a deploy, an attempt can fail before it reaches the step.
  const isRepeated = error?.includes(firstLine(stepError));
  const title = strong("The step ", mono(step), ` has failed ${plural(tries, "time")}: `);
  return [
    line(title, firstLine(stepError)),
    error && !isRepeated && line(strong("The last attempt failed: "), firstLine(error)),
  ];
}

function pausedNotice(task, waits) {
  const { paused, version } = task.run;
  // The first line says so already.
  const advice = waits?.replace(/^it is paused; /, "");

  return notice(
    "warn.lines",
    line(strong("Paused "), time(paused), version && [", in version ", mono(version)]),
    failureLines(task),
    advice && line(strong("What to do: "), withCode(advice)),
  );
}

function failureNotice(task) {
  const { state, workflow, error, run } = task;
  if (state === "dead-letter") return workflow && error && notice("bad.lines", failureLines(task));
  if (task.finished || !run?.failing) return null;

  // While an attempt runs, the task's error is that of an earlier one.
  return notice("warn.lines", failureLines(state === "retrying" ? task : { run }));
}

function cancelNotice({ stop, outcome }) {
  if (!outcome) {
    const title = stop ? "Stopping: " : "Cancelling: ";
    return notice("info", strong(title), "the handler can finish its steps and compensate.");
  }

  const [kind, meaning] = OUTCOMES[outcome] ?? ["info", sentence(outcome)];
  return notice(kind, strong(stop ? "Stopped. " : "Cancelled. "), meaning);
}

/** The notices of `task`. `waits` is the cluster's explanation of its wait, if it has one. */
export function runNotices(task, waits) {
  const { paused, cancel } = task.run ?? {};
  if (paused) return [cancel && cancelNotice(cancel), pausedNotice(task, waits)];

  const waitsLabel = task.state === "leased" ? "In progress: " : "Why it waits: ";
  return [
    cancel && cancelNotice(cancel),
    failureNotice(task),
    waits && notice("info", strong(waitsLabel), withCode(waits)),
  ];
}

export function runFacts({ run = {} }) {
  const { version, pauses, paused, until_retry, in_doubt, cancel } = run;
  return [
    ["Version", version && mono(version)],
    ["On failure", pauses && "Pause"],
    ["Paused", paused && date(paused)],
    ["Resumed by", until_retry && "Only a retry"],
    ["In doubt", in_doubt && mono(in_doubt.join(", "))],
    [
      cancel?.stop ? "Stop" : "Cancel",
      cancel && (cancel.outcome ?? "underway").replaceAll("-", " "),
    ],
  ];
}
