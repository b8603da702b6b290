// A task's journal: its steps, children, signals and sleeps on one time axis.

import { get } from "../api.js";
import { h, svg } from "../dom.js";
import { count, date, duration, firstLine, payload, relative } from "../format.js";
import {
  PAGE_SIZE,
  badge,
  card,
  empty,
  facts,
  filters,
  link,
  mono,
  muted,
  pager,
  tabs,
  tone,
} from "../widgets.js";

const CANCEL = "$cancel";
const INTERRUPTED = "$interrupted";
/** The share of the axis that keeps an instant visible, percent. */
const BAR_MIN = 0.8;
/** The characters of a value that its row shows. */
const PREVIEW_MAX = 120;

/** The journal that was read last, so that a refresh reads only the changes. */
let cached = null;
addEventListener("signout", () => (cached = null));

/** The entries of `task`, in the order in which they started. */
export async function readJournal(task) {
  if (!task.workflow?.entries) return [];
  const isSameTask = cached?.id === task.id && cached.created === task.created;
  // A retry can remove entries, and the changes do not list removals.
  const isCached = isSameTask && cached.byName.size <= task.workflow.entries;
  const byName = new Map(isCached ? cached.byName : []);
  let after = isCached ? cached.after : 0;
  if (byName.has(CANCEL)) {
    // A retry removes these two, and may have added as many others since.
    after = byName.get(CANCEL).seq - 1;
    byName.delete(CANCEL);
    byName.delete(INTERRUPTED);
  }
  for (let more = true; more; ) {
    const page = await get(`/v1/tasks/${task.id}/journal`, { after });
    for (const entry of page.entries) byName.set(entry.name, entry);
    after = page.entries.at(-1)?.seq ?? after;
    more = page.more;
  }
  cached = { id: task.id, created: task.created, byName, after };
  // Entries of one write start together, and `seq` changes when they settle.
  const { compare } = new Intl.Collator("en", { numeric: true });
  return [...byName.values()].sort((a, b) => a.created - b.created || compare(a.name, b.name));
}

function statusOf(entry) {
  if (!entry.settled) return "pending";
  if (entry.error != null) return "failed";
  if (entry.kind === "cancel") return "requested";
  return entry.timed_out ? "timed-out" : "completed";
}

function preview(entry) {
  if (entry.error != null) return firstLine(entry.error).slice(0, PREVIEW_MAX);
  if (entry.value) return payload(entry.value).slice(0, PREVIEW_MAX);
  return !entry.settled && entry.due && `due ${relative(entry.due)}`;
}

/** The axis spans only the entries on display, so that a filter zooms in. */
function axisOf(task, entries) {
  // The browser's clock may be behind the cluster's.
  const endOf = (entry) =>
    entry.settled ?? Math.max(task.finished ?? Date.now() * 1000, entry.created);
  const offset = (at) => `+${duration(at - task.created)}`;
  return { start: entries[0]?.created, end: Math.max(...entries.map(endOf)), endOf, offset };
}

/** A bar from `start` to `end` on `axis`. The content security policy forbids inline styles. */
function bar(axis, start, end) {
  const position = (at) => (100 * (at - axis.start)) / Math.max(axis.end - axis.start, 1);
  const x = Math.min(Math.max(position(start), 0), 100 - BAR_MIN);
  const width = Math.min(Math.max(position(end) - x, BAR_MIN), 100 - x);
  return svg(
    "svg",
    { role: "img", "aria-label": `Starts at ${axis.offset(start)}` },
    svg("rect", { x: `${x}%`, width: `${width}%`, height: "100%", rx: 2 }),
  );
}

/** The row below the selected entry. `child` is the entry's task, if that is still stored. */
function details(entry, child) {
  const text = (label, content) => [label, content && h("pre", { tabindex: 0 }, content)];
  return h(
    "tr.details",
    { "data-key": `details ${entry.name}` },
    h(
      "td",
      { colspan: 6 },
      facts([
        ["Started", date(entry.created)],
        ["Settled", entry.settled && date(entry.settled)],
        ["Due", entry.due && date(entry.due)],
        ["Task", entry.task && [mono(entry.task), " ", badge(child?.state ?? "unavailable")]],
        text("Input", child && payload(child.spec.input)),
        text(entry.kind === "signal" ? "Value" : "Result", entry.value && payload(entry.value)),
        text("Error", entry.error),
      ]),
    ),
  );
}

function row({ path, params }, entry, axis) {
  const status = statusOf(entry);
  const end = axis.endOf(entry);
  const isOpen = params.entry === entry.name;
  const toggle = link(path, { ...params, entry: isOpen ? null : entry.name }, entry.name);
  toggle.setAttribute("aria-expanded", isOpen);
  const { namespace } = params;
  return h(
    "tr",
    { "data-key": `entry ${entry.name}` },
    h("td.name", null, toggle),
    h(
      "td.tight",
      null,
      muted(entry.kind),
      entry.task && [" ", link(["tasks", entry.task], { namespace }, mono(entry.task))],
    ),
    h("td.tight", null, badge(status)),
    h(`td.span.${tone(status)}`, null, bar(axis, entry.created, end)),
    h("td.number.tight", null, duration(end - entry.created)),
    h("td.preview.muted", null, preview(entry)),
  );
}

function head(axis) {
  const title = (text, style) => h("th", { scope: "col", class: style }, text);
  const ends = [axis.start, axis.end].map((at) => h("span", null, axis.offset(at)));
  return h(
    "tr",
    null,
    ["Name", "Kind", "Status"].map((text) => title(text)),
    title(h("div.x-axis", null, ends)),
    title("Took", "number"),
    title("Outcome"),
  );
}

function statusTabs(route, entries) {
  const option = ([status, label]) => {
    const matching = entries.filter((entry) => !status || statusOf(entry) === status);
    return [status, label, " ", h("small", null, count(matching.length))];
  };
  const options = [
    ["", "All"],
    ["pending", "Pending"],
    ["failed", "Failed"],
    ["completed", "Completed"],
  ];
  return tabs(route, "Entry statuses", "status", options.map(option));
}

/** One page of `entries`. The route's `cursor` is an offset, and its `entry` is shown in full. */
export async function journalCard(route, task, entries) {
  const { status, name = "", cursor } = route.params;
  const matching = entries.filter(
    (entry) => (!status || statusOf(entry) === status) && entry.name.includes(name),
  );
  const offset = Math.max(Number.parseInt(cursor) || 0, 0);
  const shown = matching.slice(offset, offset + PAGE_SIZE);
  const next = offset + shown.length;
  const open = shown.find((entry) => entry.name === route.params.entry);
  const child = open?.task && (await get(`/v1/tasks/${open.task}`).catch(() => null));
  const axis = axisOf(task, shown);
  const rows = shown.map((entry) => [
    row(route, entry, axis),
    entry === open && details(entry, child),
  ]);
  const range = `${count(offset + 1)} to ${count(next)} of ${count(matching.length)}`;
  return card(
    "Journal",
    shown.length > 0 && h("small.muted", null, range),
    h("div.toolbar", null, statusTabs(route, entries), filters(route, [["name", "Entry name"]])),
    shown.length
      ? h(
          "div.scroll",
          null,
          h("table.journal", null, h("thead", null, head(axis)), h("tbody", null, rows)),
        )
      : empty("No entry matches."),
    pager(route, next < matching.length && next),
  );
}
