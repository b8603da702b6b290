// The output that a task has streamed so far. Once the task completes, its result has all of it.

import { events } from "../api.js";
import { h } from "../dom.js";
import { LiveRegion, tail } from "../live.js";
import { card } from "../widgets.js";

/** The end of the output that is shown, which keeps a redraw quick. */
const CHARACTERS_MAX = 100_000;

/** Whether the task runs, or waits between its steps. Only then has it progress and output. */
export const isUnderway = ({ state, attempts }) =>
  state === "leased" || (state === "queued" && attempts > 0);

function bytesOf({ text, base64 }) {
  if (!base64) return new TextEncoder().encode(text);
  return Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
}

class OutputText {
  /** The parameters at which the stream resumes. */
  position = {};
  text = "";
  isPartial = false;
  // A chunk may end within a character.
  #decoder = new TextDecoder();

  add({ attempt, offset, chunk }) {
    const bytes = bytesOf(chunk);
    const text = this.text + this.#decoder.decode(bytes, { stream: true });

    this.position = { attempt, offset: offset + bytes.length };
    this.text = text.slice(-CHARACTERS_MAX);
    this.isPartial ||= text.length > CHARACTERS_MAX;
  }
}

function outputCard({ text, isPartial }) {
  const note = h("small.muted", null, isPartial ? "only the end is shown" : "so far");
  return text && card("Output", note, tail("Output", h("pre", null, text)));
}

/** The output of the task at `path`. A task without output has no card. */
export function taskOutput(route, path, task) {
  const { state } = route;
  if (!isUnderway(task)) {
    state.output?.stop();
    state.outputText = new OutputText();
    return null;
  }

  state.outputText ??= new OutputText();
  state.output ??= new LiveRegion(route, "output", () => outputCard(state.outputText));
  state.output.follow(async (signal) => {
    for await (const event of events(`${path}/output`, signal, state.outputText.position)) {
      // The last event is the task itself.
      if (!event.chunk) return;

      if (event.offset === 0) state.outputText = new OutputText();
      state.outputText.add(event);
      state.output.changed();
    }
  });
  return state.output.element();
}
