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

/** A JSON string, such as a model's token, continues the text before it. Other data gets a line. */
function content(data) {
  try {
    const value = JSON.parse(data.text);
    if (typeof value === "string") return { text: value, isText: true };
  } catch {
    // An event need not be JSON.
  }
  return { text: payload(data), isText: false };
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
      const { task, text, isText } = event;
      if (turns.at(-1)?.task !== task || turns.at(-1).end) turns.push({ task, lines: [] });

      const turn = turns.at(-1);
      if (event.kind === "end") turn.end = event;
      else if (isText && turn.lines.at(-1)?.isText) turn.lines.at(-1).text += text;
      else turn.lines.push({ text, isText });
    }
    return turns;
  }
}

const line = ({ text, isText }) => h("p", null, isText ? text : mono(text));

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
