// The buttons that send to, signal, stop and delete a session.

import { post, remove, segment } from "../api.js";
import { plural } from "../format.js";
import { action, field, href } from "../widgets.js";

export const sessionPath = ({ capability, name }) =>
  `/v1/sessions/${segment(capability)}/${segment(name)}`;

export function sendButton(path, { namespace, name }) {
  return action("Send message", {
    question: `Send a message to the session ${name}. Its turn runs after the earlier ones.`,
    fields: () => field("Message, as text or JSON", { name: "input" }),
    run: ({ input }, key) => post(`${path}/turns`, { namespace }, { input }, key),
    done: ({ id }) => `The message is turn ${id}.`,
    role: "worker",
  });
}

/** The signal names the turn that the user saw, so a dialog left open cannot approve the next. */
export function signalButton(path, { namespace, current: turn, awaits }) {
  return action("Send signal", {
    question: `Send a signal to turn ${turn}. Its value cannot be changed afterwards.`,
    fields: () => [
      field("Name", { name: "name", value: awaits[0], required: true }),
      field("Value, as text or JSON", { name: "value", autofocus: true }),
    ],
    run: ({ name, value }, key) => post(`${path}/signal`, { namespace }, { name, value, turn }, key),
    done: `Turn ${turn} has the signal.`,
    role: "worker",
    style: "primary",
  });
}

/** Like a signal, a stop names its turn, so a dialog left open cannot stop the next. */
export function stopButton(session, turn) {
  const { namespace, name } = session;
  return action("Stop", {
    question: `Stop turn ${turn} of the session ${name}? Steps that are not interruptible finish first. A stopped turn cannot be retried.`,
    run: () => post(`${sessionPath(session)}/stop`, { namespace }, { turn }),
    done: (stopped) =>
      stopped.turn ? `Turn ${turn} is being stopped.` : `Turn ${turn} had already ended.`,
    role: "worker",
    style: "danger",
  });
}

export function deleteButton(path, { namespace, name, open_turns }) {
  const force = open_turns > 0;
  const turns = plural(open_turns, "unfinished turn");
  const warning = force ? ` This cancels ${turns}, and every unfinished child task.` : "";
  const contents = "its state, its events, its messages and their child tasks";
  return action("Delete session", {
    question: `Delete the session ${name}, with ${contents}?${warning}`,
    run: async () => {
      await remove(path, { namespace, force });
      location.hash = href(["sessions"], { namespace });
    },
    done: `The session ${name} is deleted.`,
    style: "danger",
  });
}
