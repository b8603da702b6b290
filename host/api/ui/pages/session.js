// One session: its live events, its turns, its state and the signals that it awaits.

import { get, getText } from "../api.js";
import { h } from "../dom.js";
import { count, date, duration, firstLine, payload } from "../format.js";
import {
  PAGE_SIZE,
  badge,
  card,
  empty,
  facts,
  heading,
  link,
  mono,
  notice,
  pager,
  table,
  tags,
  time,
} from "../widgets.js";
import { sessionEvents } from "./events.js";
import { isRetryState, retryRefusal } from "./retries.js";
import { runNotices } from "./run-status.js";
import {
  deleteButton,
  sendButton,
  sessionPath,
  signalButton,
  stopButton,
} from "./session-actions.js";
import { canStop, sessionBadge, stateSize } from "./sessions.js";
import { retryButton } from "./task-actions.js";

/** More characters than fit in a row. */
const PREVIEW_LENGTH = 200;
/** A larger value is shown as a reference to its blob. */
const BLOB_BYTES_MAX = 1 << 20;
const ENDED = ["completed", "dead-letter", "cancelled"];

/** One page of the state, and the whole text of the key that the route selects. */
async function readState({ namespace, params }, path) {
  const page = await get(`${path}/state`, { namespace, cursor: params.cursor });

  // An object puts keys that are numbers first, but the cursor follows the order of the bytes.
  const bytes = ([key]) => String.fromCharCode(...new TextEncoder().encode(key));
  // The client libraries keep the types of each value under a key of their own.
  const values = Object.entries(page.values).filter(([key]) => !key.startsWith("$types/"));
  const sorted = values.sort((a, b) => (bytes(a) < bytes(b) ? -1 : 1));
  const rows = sorted.slice(0, PAGE_SIZE);
  const cursor = rows.length < sorted.length ? rows.at(-1)[0] : page.cursor;

  const value = rows.find(([key]) => key === params.key)?.[1];
  let selected = value && payload(value);
  if (value?.blob && value.size <= BLOB_BYTES_MAX) {
    selected = await getText(`/v1/blobs/${value.blob}`).catch(() => selected);
  }
  return { rows, cursor, selected };
}

/** The state changes only when a turn ends, so most refreshes do not read it. */
async function cachedState(route, path, { created, ended_turns }) {
  const version = `${created} ${ended_turns}`;
  if (route.state.values?.version !== version) {
    route.state.values = { version, ...(await readState(route, path)) };
  }
  return route.state.values;
}

function stateCard(route, session, { rows, cursor, selected }) {
  const { path, params } = route;
  const toggle = ([key]) => {
    const isSelected = key === params.key;
    const element = link(path, { ...params, key: isSelected ? null : key }, mono(key));
    element.setAttribute("aria-expanded", isSelected);
    return element;
  };
  const content = ([key, value]) =>
    key === params.key
      ? h("pre.selected", { tabindex: 0 }, selected)
      : mono(payload(value).slice(0, PREVIEW_LENGTH));

  return card(
    "State",
    h("small.muted", null, stateSize(session)),
    table(
      rows,
      ([key]) => key,
      [
        ["Key", toggle],
        ["Value", content, "excerpt wide"],
      ],
      empty(params.cursor ? "This page has no keys." : "The state is empty."),
    ),
    pager(route, cursor),
  );
}

function turnsCard({ params: { namespace } }, session) {
  const { turns = [], current } = session;
  // A turn that was retried is also listed with its earlier ends.
  const isCurrent = ({ task, state }) => task === current && !ENDED.includes(state);
  const status = ({ task, state, error }) => [
    isCurrent({ task, state }) ? sessionBadge(session) : badge(state),
    error && h("small.muted.clamp", null, firstLine(error)),
  ];

  return card(
    "Turns",
    h("small.muted", null, "newest first"),
    table(
      turns.toReversed(),
      // A turn that was retried is listed for each of its ends.
      ({ task, at }) => `${task} ${at}`,
      [
        ["Turn", ({ task }) => link(["tasks", task], { namespace }, mono(task)), "tight"],
        ["State", status],
        ["Ended or due", ({ at }) => time(at), "number"],
      ],
      empty("The session has no recent turns."),
    ),
  );
}

function detailsCard(session) {
  return card(
    "Details",
    null,
    facts([
      ["Namespace", session.namespace],
      ["Turns", `${count(session.ended_turns)} ended, ${count(session.open_turns)} unfinished`],
      ["Created", date(session.created)],
      ["Last active", date(session.active)],
      ["Idle expiry", session.idle_ms ? duration(session.idle_ms * 1000) : "Never"],
      ["Event retention", session.events_ms ? duration(session.events_ms * 1000) : "Unlimited"],
    ]),
  );
}

/** The current turn and the explanation of its wait, if it is failing. */
async function readFailingTurn({ status, current }) {
  if (status !== "paused" && status !== "retrying") return null;

  const path = `/v1/tasks/${current}`;
  const [task, { waits }] = await Promise.all([get(path), get(`${path}/why`)]);
  return { task, waits, canRetry: isRetryState(task) && !(await retryRefusal(task)) };
}

export async function sessionPage(route) {
  const [, capability, ...parts] = route.path;
  // An address that was typed by hand may have unescaped slashes.
  const name = parts.join("/");
  const path = sessionPath({ capability, name });
  const session = await get(path, { namespace: route.namespace });
  const [state, failing] = await Promise.all([
    cachedState(route, path, session),
    readFailingTurn(session),
  ]);

  const { namespace } = route.params;
  return [
    heading(
      [name, " ", sessionBadge(session)],
      [
        link(["sessions"], { namespace }, "Sessions"),
        " / ",
        link(["sessions"], { namespace, capability }, capability),
      ],
      session.awaits && signalButton(path, session),
      failing?.canRetry && retryButton(failing.task, "primary"),
      sendButton(path, session),
      canStop(session) && stopButton(session, session.current),
      deleteButton(path, session),
    ),
    failing && runNotices(failing.task, failing.waits),
    session.awaits &&
      notice("info", h("strong", null, "The current turn awaits a signal: "), tags(session.awaits)),
    h(
      "div.columns",
      null,
      h("div.stack", null, sessionEvents(route, path, session), stateCard(route, session, state)),
      h("div.stack", null, detailsCard(session), turnsCard(route, session)),
    ),
  ];
}
