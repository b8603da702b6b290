// The live events of a task or a session, without those that the cluster has dropped.

import { events } from "../api.js";
import { h } from "../dom.js";
import { firstLine, payload } from "../format.js";
import { LiveRegion, tail } from "../live.js";
import { badge, card, empty, link, mono, muted } from "../widgets.js";

/** A stream keeps up to 16 MiB, which is too much to lay out. Older events are left out. */
const EVENTS_MAX = 10_000;
const CHARACTERS_MAX = 200_000;
const EXPIRED = 410;
/** The types of the events in which `quorate.pydantic_ai` streams a model's tokens. */
const TOKEN_TYPES = ["text", "thinking"];

function parseJson(text) {
  try {
    return JSON.parse(text);
  } catch {
    // An event need not be JSON.
    return undefined;
  }
}

/**
 * The `text` of an event. A token also has the `source` whose text it continues, and a `label`
 * if it is a thought or comes from a sub-agent.
 */
function content(data) {
  const value = parseJson(data.text);
  if (typeof value === "string") return { text: value, source: "" };

  const { type, text, parent, run, agent } = value ?? {};
  if (!TOKEN_TYPES.includes(type) || typeof text !== "string") return { text: payload(data) };

  // Earlier releases do not name the sub-agent.
  const speaker = parent && (agent ?? "sub-agent");
  const label = [speaker, type === "thinking" && type].filter(Boolean).join(", ");
  return { text, source: JSON.stringify([type, parent, run]), label };
}

/** Adds an event to `turn`. Tokens continue their source's line until other data comes between. */
function append(turn, { text, source, label }) {
  const open = turn.openLines.get(source);
  if (open) {
    open.text += text;
    return;
  }

  const line = { text, source, label };
  turn.lines.push(line);
  if (source === undefined) turn.openLines.clear();
  else turn.openLines.set(source, line);
}

class EventLog {
  /** The offset at which the stream resumes. */
  after = 0;
  isPartial = false;
  #events = [];

  add({ data, dropped, ...event }) {
    this.after = event.offset;
    if (event.kind === "data") {
      this.#events.push({ ...event, ...content(data) });
    } else if (event.kind === "end") {
      this.#events.push({ ...event, text: firstLine(event.error ?? "") });
    } else if (event.kind === "drop") {
      const isDropped = (at) => dropped.some(([first, last]) => first <= at && at <= last);
      this.#events = this.#events.filter(({ offset }) => !isDropped(offset));
    }
  }

  #trim() {
    let characters = 0;
    const excess = this.#events.findLastIndex(({ text }, index) => {
      characters += text.length;
      return characters > CHARACTERS_MAX || this.#events.length - index > EVENTS_MAX;
    });

    this.#events.splice(0, excess + 1);
    this.isPartial ||= excess >= 0;
  }

  /** The latest events by turn, each with its `task`, its `lines`, and its `end` if it has ended. */
  turns() {
    this.#trim();

    const turns = [];
    for (const event of this.#events) {
      const { task } = event;
      if (turns.at(-1)?.task !== task || turns.at(-1).end) {
        turns.push({ task, lines: [], openLines: new Map() });
      }

      const turn = turns.at(-1);
      if (event.kind === "end") turn.end = event;
      else append(turn, event);
    }
    return turns;
  }
}

function line({ text, source, label }) {
  if (source === undefined) return h("p", null, mono(text));
  return h("p", null, label && [h("span.tag", null, label), " "], text);
}

function eventsCard(log, body) {
  const note = log.isPartial && h("small.muted", null, "older events are not shown");
  return card("Events", note, body);
}

/** Yields the events after those in `state.log`. An expired offset empties the log. */
async function* resume({ state }, path, signal, params) {
  try {
    yield* events(`${path}/events`, signal, { ...params, after: state.log.after });
  } catch (error) {
    if (error.status !== EXPIRED) throw error;
    state.log = new EventLog();
    state.events.changed();
  }
}

/** The events of the task at `path`. A task without events has no card. */
export function taskEvents(route, path, task) {
  const { state } = route;
  state.log ??= new EventLog();
  state.events ??= new LiveRegion(route, "events", () => {
    const [turn] = state.log.turns();
    return turn && eventsCard(state.log, tail("Events", h("article", null, turn.lines.map(line))));
  });

  // A retry continues a stream that has ended.
  if (!task.finished || task.finished !== state.eventsEnded) {
    state.events.follow(async (signal) => {
      for await (const event of resume(route, path, signal)) {
        if (event.kind === "end") state.eventsEnded = task.finished;
        else state.log.add(event);
        state.events.changed();
      }
    });
  }
  return state.events.element();
}

function turnArticle({ task, lines, end }, { namespace }) {
  return h(
    "article",
    { "data-key": task },
    h("header", null, link(["tasks", task], { namespace }, mono(task)), end && badge(end.state)),
    lines.map(line),
    end?.text && muted(end.text),
  );
}

/** The events of the session at `path`. */
export function sessionEvents(route, path) {
  const { state, namespace, params } = route;
  state.log ??= new EventLog();
  state.events ??= new LiveRegion(route, "events", () => {
    const turns = state.log.turns().map((turn) => turnArticle(turn, params));
    const body = turns.length ? tail("Events", turns) : empty("Events appear as turns emit them.");
    return eventsCard(state.log, body);
  });

  state.events.follow(async (signal) => {
    for await (const event of resume(route, path, signal, { namespace })) {
      state.log.add(event);
      state.events.changed();
    }
  });
  return state.events.element();
}
