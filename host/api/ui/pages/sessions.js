// The sessions of a namespace.

import { get } from "../api.js";
import { count, plural } from "../format.js";
import {
  PAGE_SIZE,
  badge,
  card,
  empty,
  filters,
  heading,
  link,
  pager,
  table,
  tags,
  time,
} from "../widgets.js";
import { stopButton } from "./session-actions.js";

/** The most requests for one page. A search's answer can be short although more names match. */
const SEARCHES_MAX = 10;

/** A session whose unfinished turns are all delayed has no current one. */
export const sessionBadge = ({ status, current, open_turns }) =>
  badge(open_turns && !current ? "scheduled" : status);

export const canStop = ({ current, status }) => Boolean(current) && status !== "stopping";

export const stateSize = ({ state_keys, state_bytes }) =>
  `${plural(state_keys, "key")}, ${plural(state_bytes, "byte")}`;

/** Continues a search until it has filled a page. */
async function find(query) {
  const page = { sessions: [], cursor: query.cursor };
  for (let searches = 0; searches < SEARCHES_MAX; searches++) {
    const limit = PAGE_SIZE - page.sessions.length;
    const { sessions, cursor } = await get("/v1/sessions", {
      ...query,
      cursor: page.cursor,
      limit,
    });

    page.sessions.push(...sessions);
    page.cursor = cursor;
    if (!cursor || sessions.length === limit) break;
  }
  return page;
}

function whenEmpty(page, isFiltered) {
  if (page.cursor) {
    return empty("No session on this page matches. The search continues on the next page.");
  }
  if (isFiltered) return empty("No session matches.");

  return empty(
    "This namespace has no sessions. A message starts one:",
    "quorate session send echo first -i hello",
  );
}

export async function sessions(route) {
  const { namespace, params } = route;
  const { capability, cursor } = params;
  const search = params.search?.trim();
  const page = await find({ namespace, capability, search, cursor });

  const nameLink = ({ capability, name }) =>
    link(["sessions", capability, name], { namespace: params.namespace }, name);
  return [
    heading("Sessions", `Named lines of turns, with their state, in namespace ${namespace}.`),
    card(
      null,
      null,
      filters(route, [
        ["search", "Name"],
        ["capability", "Capability"],
      ]),
      table(
        page.sessions,
        ({ capability, name }) => JSON.stringify([capability, name]),
        [
          ["Session", nameLink],
          ["Capability", (session) => tags([session.capability])],
          ["Status", sessionBadge],
          ["Unfinished turns", (session) => count(session.open_turns), "number"],
          ["Ended turns", (session) => count(session.ended_turns), "number"],
          ["State", stateSize, "number"],
          ["Last active", (session) => time(session.active), "number"],
          ["", (session) => canStop(session) && stopButton(session, session.current), "control"],
        ],
        whenEmpty(page, search || capability || cursor),
      ),
      pager(route, page.cursor),
    ),
  ];
}
