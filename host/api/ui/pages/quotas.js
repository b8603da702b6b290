// The quotas of a namespace, with the tasks and stored records that each covers.

import { get, isLimited, remove, segment } from "../api.js";
import { count } from "../format.js";
import {
  action,
  card,
  empty,
  heading,
  link,
  mono,
  muted,
  pager,
  slice,
  table,
  tags,
} from "../widgets.js";

function covers({ queue, key }, { namespace }) {
  const queueLink = queue && link(["tasks"], { namespace, queue, children: true }, queue);
  const keys = key && [key.endsWith("*") ? "Each key " : "Key ", mono(key)];

  if (queue && key) return [keys, " in queue ", queueLink];
  if (queue) return ["Queue ", queueLink];
  if (key) return keys;
  return "The whole namespace";
}

const caps = (stored = {}, used = {}) =>
  Object.entries(stored).map(
    ([kind, cap]) => `${kind.replaceAll("_", " ")} ${count(used[kind] ?? 0)} / ${count(cap)}`,
  );

const limits = ({ running, waiting, rate, burst, weight, ordered, stored }, usage) =>
  tags(
    [
      running && `running ${count(running)}`,
      waiting && `waiting ${count(waiting)}`,
      rate && `rate ${rate}`,
      burst && `burst ${count(burst)}`,
      weight && `weight ${count(weight)}`,
      ordered && "ordered",
      ...caps(stored, usage.stored),
    ].filter(Boolean),
  );

/** A pattern's usage is the sum over its keys, so it cannot be compared with the limit of one. */
function usage({ quota, usage }, field) {
  const limit = !quota.key?.endsWith("*") && quota[field];
  return [count(usage[field]), limit && muted(` / ${count(limit)}`)];
}

function removeButton({ namespace, name, quota }) {
  return action("Remove", {
    question: `Remove the quota ${name}? Its limits end at once, also for the tasks that wait.`,
    run: () => remove(`/v1/quotas/${segment(name)}`, { namespace }),
    done: `The quota ${name} is removed.`,
    style: "danger",
    refusal:
      isLimited() &&
      !quota.queue &&
      !quota.key &&
      "A token that is limited to namespaces cannot remove a quota on a whole namespace",
  });
}

export async function quotas(route) {
  const { namespace, params } = route;
  const title = heading(
    "Quotas",
    `Limits on tasks and records in namespace ${namespace}. A pattern's counts are sums over its keys.`,
  );
  const listing = await get("/v1/quotas", { namespace });
  const [rows, next] = slice(listing.quotas, params);
  return [
    title,
    card(
      null,
      null,
      table(
        rows,
        (row) => row.name,
        [
          ["Quota", (row) => row.name],
          ["Covers", (row) => covers(row.quota, params)],
          ["Limits", (row) => limits(row.quota, row.usage)],
          ["Running", (row) => usage(row, "running"), "number"],
          ["Waiting", (row) => usage(row, "waiting"), "number"],
          ["", removeButton, "control"],
        ],
        params.cursor
          ? empty("This page has no quotas.")
          : empty(
              "This namespace has no quotas. Set one:",
              "quorate quota set NAME --queue QUEUE --rate 20/s",
            ),
      ),
      pager(route, next),
    ),
  ];
}
