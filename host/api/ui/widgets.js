// The components that pages are made of.

import { hasRole, queryString } from "./api.js";
import { h, update } from "./dom.js";
import { NONE, date, relative, sentence } from "./format.js";

const TOAST_MS = 6000;
/** Rows per page. Lists are paginated by the node, so a page's cost does not grow with the cluster. */
export const PAGE_SIZE = 50;

const TONES = {
  good: [
    "alive",
    "up",
    "completed",
    "ready",
    "running",
    "active",
    "kept",
    "activated",
    "healthy",
    "node-up",
    "partition-healed",
    "breaker-closed",
  ],
  info: [
    "leased",
    "pending",
    "starting",
    "stopping",
    "leader",
    "canary",
    "shadow",
    "soaking",
    "on-trial",
    "agent-promoted",
  ],
  warn: [
    "suspect",
    "retrying",
    "ejected",
    "paused",
    "blocked",
    "cancelling",
    "requested",
    "timed-out",
    "unread",
    "aborted",
    "in-doubt",
    "withdrawn",
    "stale",
    "not-finite",
    "node-suspect",
    "breaker-opened",
    "breaker-half-open",
    "node-isolated",
  ],
  bad: [
    "down",
    "dead-letter",
    "failed",
    "rolled-back",
    "byzantine",
    "no leader",
    "node-down",
    "partition-detected",
    "policy-fault",
  ],
};

export const tone = (status) =>
  Object.keys(TONES).find((name) => TONES[name].includes(status)) ?? "plain";
export const badge = (status, text = status.replaceAll("-", " ")) =>
  h(`span.badge.${tone(status)}`, null, text);
/** A task's state, or what a workflow makes of it. */
export function taskBadge({ state, finished, workflow, waiting, run }) {
  if (workflow?.cancelling && !finished)
    return badge(run?.cancel?.stop ? "stopping" : "cancelling");
  if (run?.paused) return badge("paused");
  return badge(waiting ? "waiting" : state);
}
export const mono = (text) => h("code", null, text);
/** Shows the parts of `text` that are in backticks as code. */
export const withCode = (text) =>
  text.split("`").map((part, index) => (index % 2 ? mono(part) : part));
export const muted = (...children) => h("span.muted", null, children);
export const digest = (hex) => h("code", { title: hex }, hex.slice(0, 12));
/** A worker's version in a table, where a whole commit hash would be too wide. */
export const shortVersion = (version) => h("code.version", { title: version }, version);
export const time = (at) => (at ? h("time", { title: date(at) }, relative(at)) : NONE);
export const tags = (names) =>
  names?.length
    ? h(
        "span.tags",
        null,
        names.map((name) => h("span.tag", null, name)),
      )
    : NONE;
export const labels = (map) =>
  tags(Object.entries(map ?? {}).map(([key, value]) => `${key}=${value}`));

/** The labels of a task, without the one that repeats its session's name. */
export function ownLabels({ labels, session }) {
  const own = { ...labels };
  if (session) delete own["quorate.session"];
  return own;
}

/** The address of a page, such as `href(["tasks", id])`. */
export const href = (path, params) =>
  `#/${path.map(encodeURIComponent).join("/")}${queryString(params)}`;
export const link = (path, params, ...children) => h("a", { href: href(path, params) }, children);

export function heading(title, subtitle, ...actions) {
  return h(
    "header.heading",
    null,
    h("div", null, h("h1", null, title), h("p.muted", null, subtitle)),
    h("div.actions", null, actions),
  );
}

export function card(title, actions, ...body) {
  const header = title && h("header", null, h("h2", null, title), h("div.actions", null, actions));
  return h("section.card", { "data-key": title }, header, body);
}

export function tile(label, value, note, target) {
  return h(
    target ? "a.tile" : "div.tile",
    { href: target },
    muted(label),
    h("strong", null, value),
    h("small.muted", null, note),
  );
}

export const notice = (kind, ...children) =>
  h(`p.notice.${kind}`, { role: kind.startsWith("bad") && "alert" }, children);

/** An error's cause and next step. */
export const describe = (error) =>
  sentence(error.message) + (error.next ? `. ${sentence(error.next)}` : "");

export const empty = (text, command) =>
  h("div.empty", null, h("p", null, text), command && mono(command));

/** A list of `[name, value]` pairs. Pairs without a value are left out. */
export function facts(pairs) {
  const shown = pairs.filter(([, value]) => value || value === 0);
  return h(
    "dl",
    null,
    shown.map(([name, value]) => [h("dt", null, name), h("dd", null, value)]),
  );
}

/** A cell with more characters may break within a word. Shorter ones keep their column wide. */
const UNBROKEN_LENGTH_MAX = 24;

function cell(tag, attributes, content) {
  const element = h(tag, attributes, content);
  element.classList.toggle("long", element.textContent.length > UNBROKEN_LENGTH_MAX);
  return element;
}

/** A table. A column is `[title, cell, class]`, and `key` identifies a row across refreshes. */
export function table(rows, key, columns, whenEmpty) {
  if (!rows.length) return whenEmpty;
  const shown = columns.filter(Boolean);
  const head = shown.map(([title, , style]) => cell("th", { scope: "col", class: style }, title));
  const cells = (row) =>
    shown.map(([title, value, style]) =>
      cell("td", { class: style, "data-label": title }, value(row)),
    );
  const body = rows.map((row) => h("tr", { "data-key": key(row) }, cells(row)));
  return h(
    "div.scroll",
    null,
    h("table", null, h("thead", null, h("tr", null, head)), h("tbody", null, body)),
  );
}

/** One page of a list that the node returns whole, and the cursor of the next. */
export function slice(rows, { cursor }) {
  const start = Number(cursor) || 0;
  const end = start + PAGE_SIZE;
  return [rows.slice(start, end), end < rows.length && end];
}

/** Links to the first page and to the page at `cursor`. */
export function pager({ path, params }, cursor) {
  if (!cursor && !params.cursor) return null;
  const to = (text, cursor) =>
    h("a.button", { href: href(path, { ...params, cursor }), "data-key": text }, text);
  return h(
    "nav.pager",
    { "aria-label": "Pagination" },
    params.cursor && to("First page", null),
    cursor ? to("Next page", cursor) : null,
  );
}

/** Links that set `parameter` in the page's address. Each option is `[value, ...label]`. */
export function tabs({ path, params }, name, parameter, options) {
  const selected = params[parameter] ?? "";
  const tab = ([value, ...label]) =>
    h(
      "a",
      {
        href: href(path, { ...params, [parameter]: value, cursor: null }),
        "aria-current": value === selected && "true",
      },
      label,
    );
  return h("nav.tabs", { "aria-label": name }, options.map(tab));
}

/** A form whose fields, each `[parameter, label]`, set parameters of the page's address. */
export function filters({ path, params }, fields) {
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = href(path, {
      ...params,
      ...Object.fromEntries(new FormData(event.target)),
      cursor: null,
    });
  };
  const input = ([name, label]) =>
    h("input", {
      name,
      type: "search",
      value: params[name] ?? "",
      placeholder: label,
      "aria-label": label,
      autocomplete: "off",
    });
  return h(
    "form.filters",
    { role: "search", onsubmit },
    fields.map(input),
    h("button", null, "Filter"),
  );
}

/** Splits a filter such as `gpu, resize` into its values. */
export const values = (text = "") => text.split(",").map((value) => value.trim());

let toastTimer;

function toast(kind, text) {
  const region = document.getElementById("toast");
  update(region, h(`p.notice.${kind}`, null, text));
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => update(region), kind === "good" ? TOAST_MS : 3 * TOAST_MS);
}

/** An input of an action's dialog. */
export const field = (label, attributes) =>
  h("label", null, label, h("input", { autocomplete: "off", ...attributes }));

/** An action's outcome that is less than what the user asked for. */
export const caveat = (text) => ({ kind: "warn", text });

// `crypto.randomUUID` is missing from pages that are served over plain HTTP.
const randomKey = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

/**
 * Asks `question`, and calls `submit` with the values of `fields` by name and an idempotency key.
 * If that fails, the dialog stays open with the values and the error.
 */
function ask(label, question, fields, submit) {
  const alerts = h("div.alerts");
  const confirm = h("button.primary", null, label);
  // A write that got no answer may have been made, so the same values keep their key.
  const keys = new Map();

  const onsubmit = async (event) => {
    event.preventDefault();
    const answers = Object.fromEntries(new FormData(form));
    const text = JSON.stringify(answers);
    if (!keys.has(text)) keys.set(text, randomKey());

    confirm.disabled = true;
    update(alerts, notice("info", "Waiting for the node…"));
    const error = await submit(answers, keys.get(text));
    confirm.disabled = false;

    if (!error) close();
    else if (dialog.open) update(alerts, notice("bad", describe(error)));
    else toast("bad", describe(error));
    // A node's refusal is kept under the key, and would be the answer to the next try too.
    if (error?.status > 0 && error.status < 500) keys.delete(text);
  };
  const close = () => {
    dialog.close();
    dialog.remove();
  };

  const form = h(
    "form",
    { onsubmit },
    fields,
    alerts,
    h(
      "div.actions",
      null,
      // Enter in a field presses the first submit button, which must not be this one.
      h("button", { type: "button", onclick: close }, "Go back"),
      confirm,
    ),
  );
  const dialog = h(
    "dialog",
    { "aria-label": label },
    h("h2", null, label),
    h("p", null, question),
    form,
  );
  dialog.addEventListener("close", close);
  document.body.append(dialog);
  dialog.showModal();
}

/** The buttons whose writes are in flight, which ignore further clicks. */
const busy = new WeakSet();

/**
 * A button that needs `role`. It asks `question` if there is one, with the inputs that `fields`
 * returns, and passes their values and an idempotency key to `run`. It then shows `done` or the
 * error. `done` may be a function of the result, and may return a `caveat`. A `refusal` disables
 * the button, and says why.
 */
export function action(label, { question, fields, run, done, style, refusal, role = "operator" }) {
  /** Resolves to the error, if there is one. */
  const submit = async (answers, key) => {
    try {
      const result = await run(answers, key);
      const outcome = typeof done === "function" ? done(result) : done;
      toast(outcome.kind ?? "good", outcome.text ?? outcome);
      return null;
    } catch (error) {
      return error;
    } finally {
      dispatchEvent(new Event("refresh"));
    }
  };
  const onclick = async ({ currentTarget: button }) => {
    if (question) return ask(label, question, fields?.(), submit);
    if (busy.has(button)) return;

    busy.add(button);
    const error = await submit({});
    busy.delete(button);
    if (error) toast("bad", describe(error));
  };
  const title = hasRole(role) ? refusal : `This action needs the ${role} role`;
  const disabled = Boolean(title);
  return h("button", { onclick, disabled, title, class: style, "data-key": label }, label);
}
