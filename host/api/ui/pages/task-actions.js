// The buttons that signal, cancel and retry a task.

import { get, post, put, segment, unlessMissing } from "../api.js";
import { action, caveat, field } from "../widgets.js";

export function retryButton({ id }, style) {
  return action("Retry", {
    run: () => post(`/v1/tasks/${id}/retry`),
    done: `Task ${id} is queued again.`,
    style,
  });
}

export function retryFromButton({ id }, step) {
  return action("Retry from here", {
    question: `Retry task ${id} from ${step}? This entry and whatever began after it are forgotten, so their steps run again.`,
    run: () => post(`/v1/tasks/${id}/retry`, { from: step }),
    done: `Task ${id} is queued again from the step ${step}.`,
  });
}

export function cancelButton({ id, workflow, state }) {
  const grace = { name: "grace", type: "number", min: 0, step: "any", placeholder: "No limit" };
  // A running task may be in its first step, which its journal does not show yet.
  const mayCompensate = Boolean(workflow) || state === "leased";

  return action("Cancel task", {
    question: mayCompensate
      ? `Cancel task ${id} and its attached children? A workflow compensates first, unless the grace period is 0.`
      : `Cancel task ${id}?`,
    fields: () => mayCompensate && field("Grace period, in seconds", grace),
    run: async ({ grace }) => {
      const grace_ms = grace ? Math.ceil(grace * 1000) : null;
      await post(`/v1/tasks/${id}/cancel`, { grace_ms });
      // A task without retention is gone as soon as it has ended.
      const read = get(`/v1/tasks/${id}`).catch(unlessMissing);
      return read.then((task) => task ?? { state: "cancelled" }, () => ({}));
    },
    done: ({ state, finished }) =>
      `Task ${id} is ${finished || state === "cancelled" ? state : "being cancelled"}.`,
    style: "danger",
  });
}

/**
 * The dialog offers the name of the first signal among `entries` that is still pending.
 * `readJournal` returns the latest entries by name.
 */
export function signalButton({ id }, entries, readJournal) {
  const awaited = entries.find((entry) => entry.kind === "signal" && !entry.settled);
  return action("Send signal", {
    question: `Send a signal to task ${id}. Its value cannot be changed afterwards.`,
    fields: () => [
      field("Name", { name: "name", value: awaited?.name, required: true }),
      field("Value, as text or JSON", { name: "value", autofocus: Boolean(awaited) }),
    ],
    run: async ({ name, value }) => {
      // Afterwards, a signal that was awaited looks like one that came early.
      const entry = (await readJournal()).get(name);
      await put(`/v1/tasks/${id}/signals/${segment(name)}`, { value });
      return { name, entry };
    },
    done: ({ name, entry }) => {
      if (entry?.kind !== "signal") {
        return caveat(
          `Nothing awaits the signal "${name}". It is stored, and stays unread until task ${id} asks for that exact name.`,
        );
      }
      return entry.settled
        ? caveat(`Nothing awaits the signal "${name}". Task ${id} had it already.`)
        : `Task ${id} has the signal.`;
    },
    role: "worker",
    style: awaited && "primary",
  });
}
