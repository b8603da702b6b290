// The schedules of a namespace, with their next and last firings.

import { get, post, segment } from "../api.js";
import { h } from "../dom.js";
import { NONE, count } from "../format.js";
import {
  PAGE_SIZE,
  action,
  badge,
  card,
  empty,
  heading,
  link,
  mono,
  pager,
  table,
  time,
} from "../widgets.js";

const status = ({ paused, next }) => badge(paused ? "paused" : next ? "active" : "ended");
const cron = ({ cron, time_zone }) => [mono(cron), h("small.muted", null, ` ${time_zone}`)];

function lastFiring({ last, last_task, last_missed }, { namespace }) {
  return [
    last_task ? link(["tasks", last_task], { namespace }, time(last)) : NONE,
    last_missed && h("div", null, h("small.muted", null, "missed one ", time(last_missed))),
  ];
}

function toggle({ namespace, name, paused }) {
  return action(paused ? "Resume" : "Pause", {
    question:
      !paused && `Pause the schedule ${name}? The firings during the pause are never submitted.`,
    run: () => post(`/v1/schedules/${segment(name)}/${paused ? "resume" : "pause"}`, { namespace }),
    done: `The schedule ${name} is ${paused ? "active again" : "paused"}.`,
  });
}

export async function schedules(route) {
  const { namespace, params } = route;
  const page = await get("/v1/schedules", { namespace, cursor: params.cursor, limit: PAGE_SIZE });
  const tasksOf = ({ name }) =>
    link(["tasks"], { namespace: params.namespace, label: `schedule=${name}` }, name);
  return [
    heading("Schedules", `Tasks that the cluster submits at set times in namespace ${namespace}.`),
    card(
      null,
      null,
      table(
        page.schedules,
        (schedule) => schedule.name,
        [
          ["Schedule", tasksOf],
          ["Status", status],
          ["Cron", cron],
          ["Overlap", (schedule) => schedule.overlap],
          ["Fired", (schedule) => count(schedule.fired), "number"],
          ["Last firing", (schedule) => lastFiring(schedule, params), "number"],
          ["Next firing", (schedule) => time(schedule.next), "number"],
          ["", toggle, "control"],
        ],
        params.cursor
          ? empty("This page has no schedules.")
          : empty(
              "This namespace has no schedules. Add one:",
              "quorate schedule add NAME --cron @hourly -c echo",
            ),
      ),
      pager(route, page.cursor),
    ),
  ];
}
