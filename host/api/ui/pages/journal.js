// A task's journal: its steps, children, signals and sleeps on one time axis.

import { get } from "../api.js";
import { h, svg } from "../dom.js";
import { NONE, count, date, duration, firstLine, payload, plural, relative } from "../format.js";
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
import { retryFromButton } from "./task-actions.js";

const CANCEL = "$cancel";
const INTERRUPTED = "$interrupted";
// The notes that the page uses. `quorate_types::workflow::note` defines them.
const ABORTED = "$aborted/";
const DIVERGED = "$diverged";
const DOUBT = "$doubt/";
const REWOUND = "$rewound";
const RUNNING = "$running/";
const UNREAD = "$unread/";
const RETRY = /^\$retry\/(?<number>\d+)\/(?<step>.*)$/s;

/** The share of the axis that keeps an instant visible, percent. */
const BAR_MIN = 0.8;
/** The characters of a value that its row shows. */
const PREVIEW_MAX = 120;

/** The journal that was read last, so that a refresh reads only the changes. */
let cached = null;
addEventListener("signout", () => (cached = null));

const isNote = ({ name }) => name.startsWith("$") && name !== CANCEL && name !== INTERRUPTED;

/** Whether the cache is of `task`, and shows no sign of a retry, which can remove entries. */
function isCached(task) {
  if (cached?.id !== task.id || cached.created !== task.created) return false;
  if (cached.finished && cached.finished !== task.finished) return false;

  // The ledger removes notes all the time, so they are not counted. `noteRow` hides stale ones.
  const entries = [...cached.byName.values()].filter((entry) => !isNote(entry));
  return entries.length <= task.workflow.entries;
}

/** Adds the changes after the `seq` `after` to `byName`, and returns the last `seq`. */
async function readChanges(task, byName, after) {
  for (let more = true; more;) {
    const page = await get(`/v1/tasks/${task.id}/journal`, { after });
    for (const entry of page.entries) byName.set(entry.name, entry);
    after = page.entries.at(-1)?.seq ?? after;
    more = page.more;
  }
  return after;
}

/** The entries of `task` by name. They may include notes that the ledger has since removed. */
export async function readJournal(task) {
  if (!task.workflow) return new Map();

  const previous = isCached(task) ? cached : null;
  const byName = new Map(previous?.byName);
  let after = previous?.after ?? 0;
  if (byName.has(CANCEL)) {
    // A retry removes these two, and may have added as many others since.
    after = byName.get(CANCEL).seq - 1;
    byName.delete(CANCEL);
    byName.delete(INTERRUPTED);
  }

  after = await readChanges(task, byName, after);
  if (previous && byName.get(REWOUND)?.seq > previous.after) {
    // The changes do not list the entries that a retry from a step has removed.
    byName.clear();
    after = await readChanges(task, byName, 0);
  }

  cached = { id: task.id, created: task.created, finished: task.finished, byName, after };
  return byName;
}

/** The text of a value that should be a JSON string. Any other value is shown as it is. */
function jsonText(value) {
  try {
    const parsed = JSON.parse(value.text);
    return typeof parsed === "string" ? parsed : payload(value);
  } catch {
    return payload(value);
  }
}

/** The worker's message, if a replay has diverged from `journal`. */
export function divergence(journal) {
  const value = journal.get(DIVERGED)?.value;
  return value && jsonText(value);
}

/** The row of the step that fails `task`, if there is one. */
function failedRow(task, journal) {
  const failing = task.run?.failing;
  if (!failing) return null;

  const { step: name, tries, error } = failing;
  const entry = journal.get(name);
  if (entry?.kind === "step") return entry.error == null ? null : entry;

  // The failure is not in the journal, so its times are unknown.
  const statusText = `failed ${plural(tries, "time")}`;
  return { name, kind: "step", error, tries, statusText };
}

/** The row of a step that a cancel has left without a result, from one of its two notes. */
function unfinishedRow({ name, seq }, journal) {
  const label = name.slice(name.indexOf("/") + 1);
  // A retry withdraws the cancel, and runs the step again.
  const isCurrent = seq > journal.get(CANCEL)?.seq && journal.get(label)?.kind !== "step";
  if (!isCurrent) return null;

  // The note is written when the step is given up, and does not say when the step began.
  const row = { name, label, kind: "step", order: journal.get(CANCEL).created - 1 };
  if (name.startsWith(ABORTED))
    return { ...row, status: "aborted", summary: "its events are kept" };
  if (journal.has(ABORTED + label) || journal.get(label)?.kind === "child") return null;
  return { ...row, status: "in-doubt", summary: "it may have had its effect" };
}

/** The row of a note, if it has one. `leased` is the time of the task's latest lease. */
function noteRow(note, task, journal, leased) {
  const { name, kind, created, settled, due } = note;
  // A signal may arrive under the name of a step that is still to be recorded.
  const isRecorded = (step) => journal.get(step)?.kind === "step";

  if (name.startsWith(RUNNING)) {
    const label = name.slice(RUNNING.length);
    const isRunning = task.state === "leased" && settled >= leased && !isRecorded(label);
    return isRunning ? { name, label, kind, created, statusText: "running" } : null;
  }

  if (name.startsWith(ABORTED) || name.startsWith(DOUBT)) return unfinishedRow(note, journal);

  if (name.startsWith(UNREAD)) {
    return { ...note, label: name.slice(UNREAD.length), status: "unread" };
  }

  const retry = RETRY.exec(name)?.groups;
  if (!retry || settled || task.finished || isRecorded(retry.step)) return null;
  const summary = `try ${Number(retry.number) + 2} is due ${relative(due)}`;
  return { name, label: retry.step, kind: "back-off", created, due, summary };
}

/**
 * The rows of `journal`: the step that failed the task, then the rest in the order in which they
 * started. A row is an entry, in which `label`, `status`, `statusText` and `summary` may override
 * what is shown. A row without times is placed by its `order`.
 */
export function journalRows(task, journal, leased) {
  const toRow = (entry) => {
    if (isNote(entry)) return noteRow(entry, task, journal, leased);
    if (entry.name === CANCEL && task.run?.cancel?.stop) {
      return { ...entry, value: null, summary: "the turn was stopped" };
    }
    if (entry.name !== INTERRUPTED || !entry.value) return entry;
    return { ...entry, value: null, summary: `interrupted at ${jsonText(entry.value)}` };
  };
  const failed = failedRow(task, journal);
  const rows = [...journal.values()].map(toRow).filter((row) => row && row.name !== failed?.name);

  // Entries of one write start together, and `seq` changes when they settle.
  const { compare } = new Intl.Collator("en", { numeric: true });
  const start = (row) => row.order ?? row.created;
  rows.sort((a, b) => start(a) - start(b) || compare(labelOf(a), labelOf(b)));
  return failed ? [failed, ...rows] : rows;
}

const labelOf = (entry) => entry.label ?? entry.name;

function statusOf(entry) {
  if (entry.status) return entry.status;
  if (entry.error != null) return "failed";
  if (!entry.settled) return "pending";
  if (entry.kind === "cancel") return "requested";
  return entry.timed_out ? "timed-out" : "completed";
}

function preview(entry) {
  if (entry.summary) return entry.summary;
  if (entry.error != null) return firstLine(entry.error).slice(0, PREVIEW_MAX);
  if (entry.value) return payload(entry.value).slice(0, PREVIEW_MAX);
  return !entry.settled && entry.due && `due ${relative(entry.due)}`;
}

/** The axis spans only the entries on display, so that a filter zooms in. */
function axisOf(task, entries) {
  const timed = entries.filter((entry) => entry.created);
  if (!timed.length) return null;

  // The browser's clock may be behind the cluster's.
  const endOf = (entry) =>
    entry.settled ?? Math.max(task.finished ?? Date.now() * 1000, entry.created);
  const offset = (at) => `+${duration(at - task.created)}`;
  const start = Math.min(...timed.map((entry) => entry.created));
  const end = Math.max(...timed.map(endOf));
  return { start, end, endOf, offset };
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
function details(task, entry, child, canRetry) {
  const text = (label, content) => [label, content && h("pre", { tabindex: 0 }, content)];
  // The value of a failed step holds facts for a replay, and is not a result.
  const value = entry.error == null && entry.value && payload(entry.value);
  const isRecordedStep = entry.kind === "step" && entry.settled;
  // New code may have skipped any entry of a paused run.
  const canRewind =
    !entry.name.startsWith("$") &&
    canRetry &&
    (task.run?.paused || (isRecordedStep && task.finished));

  return h(
    "tr.details",
    { "data-key": `details ${entry.name}` },
    h(
      "td",
      { colspan: 6 },
      facts([
        ["Started", entry.created && date(entry.created)],
        ["Settled", entry.settled && date(entry.settled)],
        ["Due", entry.due && date(entry.due)],
        ["Task", entry.task && [mono(entry.task), " ", badge(child?.state ?? "unavailable")]],
        ["Tries", entry.tries && count(entry.tries)],
        text("Input", child && payload(child.spec.input)),
        text(entry.kind === "signal" ? "Value" : "Result", value),
        text("Error", entry.error),
      ]),
      canRewind && h("div.actions", null, retryFromButton(task, entry.name)),
    ),
  );
}

function row({ path, params }, entry, axis) {
  const status = statusOf(entry);
  const end = entry.created && axis.endOf(entry);
  const isOpen = params.entry === entry.name;
  const toggle = link(path, { ...params, entry: isOpen ? null : entry.name }, labelOf(entry));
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
    h("td.tight", null, badge(status, entry.statusText)),
    h(`td.span.${tone(status)}`, null, end && bar(axis, entry.created, end)),
    h("td.number.tight", null, end ? duration(end - entry.created) : NONE),
    h("td.preview.muted", null, preview(entry)),
  );
}

function head(axis) {
  const title = (text, style) => h("th", { scope: "col", class: style }, text);
  const ends = axis && [axis.start, axis.end].map((at) => h("span", null, axis.offset(at)));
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
export async function journalCard(route, task, entries, canRetry) {
  const { status, name = "", cursor } = route.params;
  const matching = entries.filter(
    (entry) => (!status || statusOf(entry) === status) && labelOf(entry).includes(name),
  );
  const offset = Math.max(Number.parseInt(cursor) || 0, 0);
  const shown = matching.slice(offset, offset + PAGE_SIZE);
  const next = offset + shown.length;
  const open = shown.find((entry) => entry.name === route.params.entry);
  const child = open?.task && (await get(`/v1/tasks/${open.task}`).catch(() => null));
  const axis = axisOf(task, shown);
  const rows = shown.map((entry) => [
    row(route, entry, axis),
    entry === open && details(task, entry, child, canRetry),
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
