// The buttons that signal, cancel and retry a task.

import { post, put, segment } from "../api.js";
import { action, field } from "../widgets.js";

/** A stopped turn cannot be retried, though its children can. */
export function canRetry({ state, spec, run }) {
  if (spec.session && run?.cancel?.stop) return false;
  return ["dead-letter", "cancelled", "retrying"].includes(state);
}

export function retryButton({ id }, style) {
  return action("Retry", {
    run: () => post(`/v1/tasks/${id}/retry`),
    done: `Task ${id} is queued again.`,
    style,
  });
}

export function retryFromButton({ id }, step) {
  return action("Retry from here", {
    question: `Retry task ${id} from the step ${step}? This step and whatever began after it run again.`,
    run: () => post(`/v1/tasks/${id}/retry`, { from: step }),
    done: `Task ${id} is queued again from the step ${step}.`,
  });
}

export function cancelButton({ id, workflow }) {
  const grace = { name: "grace", type: "number", min: 0, step: "any", placeholder: "None" };
  return action("Cancel task", {
    question: workflow
      ? `Cancel task ${id} and its attached children? A grace period lets them compensate first.`
      : `Cancel task ${id}? A running attempt loses its lease.`,
    fields: () => workflow && field("Grace period, in seconds", grace),
    run: async ({ grace }) => {
      const grace_ms = Math.ceil(grace * 1000) || null;
      await post(`/v1/tasks/${id}/cancel`, { grace_ms });
      return grace_ms;
    },
    done: (grace_ms) => `Task ${id} is ${grace_ms ? "being cancelled" : "cancelled"}.`,
    style: "danger",
  });
}

/** The dialog offers the name of the first signal among `entries` that is still pending. */
export function signalButton({ id }, entries) {
  const awaited = entries.find((entry) => entry.kind === "signal" && !entry.settled);
  return action("Send signal", {
    question: `Send a signal to task ${id}. Its value cannot be changed afterwards.`,
    fields: () => [
      field("Name", { name: "name", value: awaited?.name, required: true }),
      field("Value, as text or JSON", { name: "value", autofocus: Boolean(awaited) }),
    ],
    run: ({ name, value }) => put(`/v1/tasks/${id}/signals/${segment(name)}`, { value }),
    done: `Task ${id} has the signal.`,
    role: "worker",
    style: awaited && "primary",
  });
}
