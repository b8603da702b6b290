// The live events of a task or a session, without those that the cluster has dropped.

import { events, get, unlessMissing } from "../api.js";
import { h } from "../dom.js";
import { firstLine, payload } from "../format.js";
import { LiveRegion, tail } from "../live.js";
import { badge, card, empty, link, mono, muted } from "../widgets.js";

/** A stream keeps up to 16 MiB, which is too much to lay out. Older events are left out. */
const EVENTS_MAX = 10_000;
const CHARACTERS_MAX = 200_000;
/** The characters of a message or a result that a transcript shows. */
const EXCERPT_MAX = 2000;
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

  // A stored event may lack the sub-agent's name.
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

/** The start of a message or a result. A JSON string is shown without its quotes. */
function excerpt(value) {
  const parsed = parseJson(value.text);
  const text = typeof parsed === "string" ? parsed : payload(value);
  return text.length > EXCERPT_MAX ? `${text.slice(0, EXCERPT_MAX)}…` : text;
}

/** Reads the message and the result of each of `turns` that is new, or has completed since. */
function readExchanges({ exchanges, events }, turns) {
  for (const { task: id, state } of turns) {
    const known = exchanges.get(id);
    const lacksResult = state === "completed" && !known?.isFinal;
    if (known && (known.isReading || !(lacksResult || known.hasFailed))) continue;

    const read = (task) =>
      task
        ? {
            message: excerpt(task.spec.input),
            result: task.result && excerpt(task.result),
            isFinal: task.state === "completed",
          }
        : { ...known, isGone: true, isFinal: true, hasFailed: false };
    exchanges.set(id, { ...known, isReading: true });
    get(`/v1/tasks/${id}`)
      .catch(unlessMissing)
      .then(read, () => ({ ...known, hasFailed: true }))
      .then((exchange) => {
        exchanges.set(id, exchange);
        events.changed();
      });
  }
}

function turnArticle({ task, lines, end }, exchange, { namespace }) {
  const { message, result, isGone, hasFailed } = exchange ?? {};
  const said = (label, text) => h("div.said", null, h("span.tag", null, label), " ", text);
  return h(
    "article",
    { "data-key": task },
    h("header", null, link(["tasks", task], { namespace }, mono(task)), end && badge(end.state)),
    message && said("message", message),
    lines.map(line),
    end?.state === "completed" && result && said("result", result),
    end?.text && muted(end.text),
    isGone && muted("The turn's task is no longer stored."),
    hasFailed && muted("The turn's message and result could not be read."),
    !exchange && muted("Open the turn for its message and result."),
  );
}

/** The transcript of the session at `path`: the message, the events and the result of each turn. */
export function sessionEvents(route, path, { turns: recent = [] }) {
  const { state, namespace, params } = route;
  state.log ??= new EventLog();
  state.exchanges ??= new Map();
  state.recent = recent;
  state.events ??= new LiveRegion(route, "events", () => {
    const logged = state.log.turns();
    // An unfinished turn is in the stream only once it has emitted something.
    const silent = state.recent
      .filter(({ task, offset }) => offset === undefined && logged.every((it) => it.task !== task))
      .map(({ task }) => ({ task, lines: [] }));

    const turns = [...logged, ...silent].map((turn) =>
      turnArticle(turn, state.exchanges.get(turn.task), params),
    );
    const body = turns.length ? tail("Events", turns) : empty("Events appear as turns emit them.");
    return eventsCard(state.log, body);
  });
  readExchanges(state, recent);

  state.events.follow(async (signal) => {
    for await (const event of resume(route, path, signal, { namespace })) {
      state.log.add(event);
      state.events.changed();
    }
  });
  return state.events.element();
}
