// The council's members and its decisions, newest first.

import { get } from "../api.js";
import { h } from "../dom.js";
import { NONE, count, payload } from "../format.js";
import {
  PAGE_SIZE,
  badge,
  card,
  digest,
  empty,
  filters,
  heading,
  notice,
  pager,
  table,
  tile,
} from "../widgets.js";
import { nodeNames } from "./agents.js";

/** A page holds this many heights, each with one or more decisions. */
const HEIGHTS = PAGE_SIZE;
/** A search by topic looks further back, because most heights do not match. */
const HEIGHTS_SEARCHED = 500;
/** The most decisions on a page. `quorate bft ls` lists all. */
const DECISIONS_MAX = 1000;

/** The decisions above height `after`, up to `top`. The node may return them in several parts. */
async function decisionsBetween(after, top, topic) {
  const found = [];
  while (after < top && found.length < DECISIONS_MAX) {
    const part = await get("/v1/decisions", { after, topic, limit: PAGE_SIZE });
    found.push(...part.decisions.filter((decision) => decision.height <= top));
    if (part.after <= after) break;
    after = part.after;
  }
  return found.reverse();
}

export async function council(route) {
  const { params, state } = route;
  const title = heading(
    "Council",
    "Byzantine fault tolerant decisions, each final and certified by a quorum.",
  );
  // A node without a council answers 409.
  const status = await get("/v1/council").catch((error) =>
    error.status === 409 ? null : Promise.reject(error),
  );
  if (!status)
    return [
      title,
      card(
        null,
        null,
        empty("This node is not part of a council. To try one, run:", "quorate dev --nodes 4"),
      ),
    ];
  const top = Math.min(Number(params.cursor) || status.height, status.height);
  const after = Math.max(0, top - (params.topic ? HEIGHTS_SEARCHED : HEIGHTS));
  // Decisions are final, so they are read again only when the height has grown.
  if (state.top !== top)
    Object.assign(state, { decisions: await decisionsBetween(after, top, params.topic), top });
  const nodeName = await nodeNames();
  const size = status.members.length;
  const tolerated = Math.floor((size - 1) / 3);
  const members = status.members.map((member) => ({
    ...member,
    evidence: status.liars.find(({ key }) => key === member.key),
  }));
  return [
    title,
    status.barred && notice("warn", `This node does not vote: ${status.barred}`),
    h(
      "div.tiles",
      null,
      tile("Height", count(status.height), `epoch ${status.epoch}`),
      tile("Members", size, `a quorum is ${size - tolerated}`),
      tile(
        "Byzantine",
        members.filter((member) => member.evidence).length,
        `detected, ${tolerated} tolerated`,
      ),
    ),
    card(
      "Decisions",
      top > 0 &&
        h(
          "small.muted",
          null,
          `heights ${count(after + 1)} to ${count(top)}${state.decisions.length >= DECISIONS_MAX ? ", truncated" : ""}`,
        ),
      filters(route, [["topic", "Topic"]]),
      table(
        state.decisions,
        ({ height, place }) => `${height} ${place}`,
        [
          ["Height", (decision) => count(decision.height), "tight"],
          ["Topic", (decision) => decision.topic],
          ["Value", (decision) => h("code.clamp", null, payload(decision.value))],
          ["Key", (decision) => h("code.muted", null, decision.key)],
        ],
        top
          ? empty("No decision at these heights matches.")
          : empty(
              "The council has decided nothing yet. Propose a value:",
              "quorate decide budget 1200",
            ),
      ),
      pager(route, after),
    ),
    card(
      "Members",
      null,
      table(members, (member) => member.key, [
        ["Node", (member) => (member.node == null ? NONE : nodeName(member.node))],
        ["Public key", (member) => digest(member.key)],
        [
          "Evidence",
          ({ evidence }) =>
            evidence ? badge("byzantine", `voted twice at height ${evidence.height}`) : "none",
        ],
      ]),
    ),
  ];
}
