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

/** A session whose unfinished turns are all delayed has no current one. */
export const sessionBadge = ({ current, open_turns }) =>
  badge(current ? "active" : open_turns ? "scheduled" : "idle");

export const stateSize = ({ state_keys, state_bytes }) =>
  `${plural(state_keys, "key")}, ${plural(state_bytes, "byte")}`;

export async function sessions(route) {
  const { namespace, params } = route;
  const { capability, cursor } = params;
  const page = await get("/v1/sessions", { namespace, capability, cursor, limit: PAGE_SIZE });

  const nameLink = ({ capability, name }) =>
    link(["sessions", capability, name], { namespace: params.namespace }, name);
  return [
    heading("Sessions", `Named lines of turns, with their state, in namespace ${namespace}.`),
    card(
      null,
      null,
      filters(route, [["capability", "Capability"]]),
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
        ],
        capability || cursor
          ? empty("No session matches.")
          : empty(
              "This namespace has no sessions. A message starts one:",
              "quorate session send echo first -i hello",
            ),
      ),
      pager(route, page.cursor),
    ),
  ];
}
