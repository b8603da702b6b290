// The step that keeps a run from going on. Its failures are not in the journal.

import { firstLine } from "../format.js";

/**
 * How workers of earlier releases name the step that ended an attempt. Only the names of error
 * types may come first, because the error of a failed child quotes the child's own step.
 */
const STEP_FAILED = /^(?:[\w.]+: )*the step (?<quote>['"`])(?<step>.*?)\k<quote> failed: /;
const PYTHON_ESCAPE = /\\(x[\da-f]{2}|u[\da-f]{4}|U00(?:0[\da-f]|10)[\da-f]{4}|.)/g;
const CONTROL_CHARACTERS = { n: "\n", r: "\r", t: "\t" };

/** Undoes the escapes of Python's `repr`. */
function unescapePython(text) {
  return text.replace(PYTHON_ESCAPE, (_escape, code) => {
    if (code.length > 1) return String.fromCodePoint(Number.parseInt(code.slice(1), 16));
    return CONTROL_CHARACTERS[code] ?? code;
  });
}

function fromErrorText({ state, error }) {
  if (!error || !["dead-letter", "retrying", "cancelled"].includes(state)) return null;
  const match = STEP_FAILED.exec(firstLine(error));
  if (!match) return null;

  // Python uses double quotes only for a name with an apostrophe.
  const { quote, step } = match.groups;
  const isPython = quote === "'" || (quote === '"' && step.includes("'"));
  return { step: isPython ? unescapePython(step) : step, error: error.slice(match[0].length) };
}

/** The `step` that fails `task`, its latest `error` and, if they are known, its `tries`. */
export function failingStep(task) {
  const { failing, pauses, version } = task.run ?? {};
  if (task.state === "completed") return null;
  if (failing) return failing;

  // A worker that has either of these also reports its failing steps.
  if (pauses || version) return null;
  return fromErrorText(task);
}
