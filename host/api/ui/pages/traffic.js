// What became of the requests to /v1/http that this node routed: differences between readings of
// its `/metrics`. No node has these counters for the whole cluster.

import { getText, isLimited } from "../api.js";
import { h } from "../dom.js";
import { NONE, compact, duration, percent, sum } from "../format.js";
import { quantile } from "../samples.js";
import { card, muted, pager, slice, table } from "../widgets.js";

/** The figures cover at most this long. A shorter time may hold very few requests to a model. */
const WINDOW_MS = 60_000;
/** A rate over less time would be noise. */
const WINDOW_MS_MIN = 1000;

const RESPONSES = "quorate_routed_responses_total";
const FIRST_BYTE = "quorate_routed_first_byte_seconds_bucket";
const REJECTIONS = "quorate_routed_rejections_total";

const SAMPLE = new RegExp(`^(${RESPONSES}|${FIRST_BYTE}|${REJECTIONS})\\{(.*)\\} (\\S+)$`, "s");
const LABEL = /(\w+)="((?:[^"\\]|\\.)*)"/gs;

/** Parses a sample's labels. Their values may hold quotes, commas and braces. */
function parseLabels(text) {
  const unescape = (value) => value.replace(/\\(.)/gs, (_, next) => (next === "n" ? "\n" : next));
  const pairs = [...text.matchAll(LABEL)].map(([, name, value]) => [name, unescape(value)]);
  return Object.fromEntries(pairs);
}

/** Returns the counters of each server by its key. A capability's rejections have no `server`. */
function parseRows(text) {
  const rows = new Map();

  for (const line of text.split("\n")) {
    const [, metric, labels, value] = SAMPLE.exec(line) ?? [];
    if (!metric) continue;

    const { namespace, capability, server, status, le } = parseLabels(labels);
    const key = JSON.stringify([namespace, capability, server]);
    if (!rows.has(key)) {
      rows.set(key, { key, namespace, capability, server, statuses: {}, buckets: {} });
    }

    if (metric === FIRST_BYTE) rows.get(key).buckets[le] = Number(value);
    else rows.get(key).statuses[status] = Number(value);
  }
  return rows;
}

const requests = (row) => sum(Object.values(row.statuses));

/** Adds a reading to `readings`, and drops those that it cannot be compared with. */
async function addReading(readings) {
  const text = await getText("/metrics").catch(() => "");
  const rows = parseRows(text);
  const reading = { at: performance.now(), rows, total: sum([...rows.values()].map(requests)) };

  // The total falls if the node has restarted, has not answered, or has forgotten idle servers.
  if (reading.total < readings.at(-1)?.total) readings.length = 0;
  if (!text) return;

  readings.push(reading);
  while (reading.at - readings[0].at > WINDOW_MS) readings.shift();
}

function subtract(counters, earlier = {}) {
  const grown = ([name, value]) => [name, Math.max(0, value - (earlier[name] ?? 0))];
  return Object.fromEntries(Object.entries(counters).map(grown));
}

const isRejection = (row) => row.server === undefined;

const byName = (a, b) =>
  a.namespace.localeCompare(b.namespace) ||
  a.capability.localeCompare(b.capability) ||
  isRejection(a) - isRejection(b) ||
  a.key.localeCompare(b.key, "en", { numeric: true });

/** Returns the rows of the `last` reading, with their growth since the `first`. */
function rowsBetween(first, last) {
  const grown = (row) => ({
    ...row,
    statuses: subtract(row.statuses, first.rows.get(row.key)?.statuses),
    buckets: subtract(row.buckets, first.rows.get(row.key)?.buckets),
  });
  return [...last.rows.values()].filter((row) => requests(row) > 0).map(grown);
}

function statusBadge(status, share) {
  const tone = { 2: "good", 3: "good", 4: "warn" }[status[0]] ?? "bad";
  const label = status === "none" ? "no response" : status;
  return h(`span.badge.${tone}`, null, `${label}: ${percent(share)}`);
}

function statusShares(row) {
  const seen = Object.keys(row.statuses).filter((status) => row.statuses[status] > 0);
  if (seen.length === 0) return NONE;

  const total = requests(row);
  const badges = seen.sort().map((status) => statusBadge(status, row.statuses[status] / total));
  return h("span.tags", null, badges);
}

/** Returns the card, or null if the node has routed no such request or the token may not know. */
export async function trafficCard(route) {
  if (isLimited()) return null;

  const readings = (route.state.trafficReadings ??= []);
  await addReading(readings);
  const first = readings[0];
  const last = readings.at(-1);
  if (!last?.total) return null;

  const spanMs = last.at - first.at;
  const isMeasured = spanMs >= WINDOW_MS_MIN;
  const period = isMeasured ? `in the last ${Math.round(spanMs / 1000)} s` : "measuring";
  const rate = (row) => (isMeasured ? compact((1000 * requests(row)) / spanMs) : NONE);
  const server = (row) => (isRejection(row) ? muted("rejected by the policy") : row.server);
  const firstByte = (share) => (row) => duration(quantile(row.buckets, share));

  const [rows, cursor] = slice(rowsBetween(first, last).sort(byName), route.params);
  return card(
    "HTTP traffic",
    h("small.muted", null, `through this node only, ${period}`),
    table(rows, (row) => row.key, [
      ["Namespace", (row) => row.namespace],
      ["Capability", (row) => row.capability],
      ["Server", server],
      ["Requests/s", rate, "number"],
      ["Statuses", statusShares],
      ["First byte p50", firstByte(0.5), "number"],
      ["First byte p95", firstByte(0.95), "number"],
    ]),
    pager(route, cursor),
  );
}
