// The entry point: signing in, the frame around the pages, routing, refreshing and shortcuts.
//
// A page is an async function from a route to DOM nodes. It runs again at every refresh.

import { isLimited, session, signIn, signOut } from "./api.js";
import { h, svg, update } from "./dom.js";
import { date, sentence } from "./format.js";
import { agents } from "./pages/agents.js";
import { council } from "./pages/council.js";
import { deployments } from "./pages/deployments.js";
import { keys } from "./pages/keys.js";
import { nodes } from "./pages/nodes.js";
import { overview } from "./pages/overview.js";
import { policies } from "./pages/policies.js";
import { quotas } from "./pages/quotas.js";
import { schedules } from "./pages/schedules.js";
import { sessionPage } from "./pages/session.js";
import { sessions } from "./pages/sessions.js";
import { swarms } from "./pages/swarms.js";
import { task } from "./pages/task.js";
import { tasks } from "./pages/tasks.js";
import { clearSamples, takeSample } from "./samples.js";
import { describe, empty, heading, href, mono, notice } from "./widgets.js";

const REFRESH_MS = 2000;
const THEME_KEY = "quorate.theme";

const PAGES = [
  { name: "overview", title: "Overview", render: overview, icon: "M2 10h3l2.5-6 4.5 12 2.5-6H18" },
  {
    name: "tasks",
    title: "Tasks",
    render: (route) => (route.path[1] ? task(route) : tasks(route)),
    icon: "m2.5 5.5 2 2 3-4M11 6h7M2.5 13.5l2 2 3-4M11 14h7",
  },
  {
    name: "agents",
    title: "Agents",
    render: agents,
    icon: "M5 5h10v10H5zM8 2v3M12 2v3M8 15v3M12 15v3M2 8h3M2 12h3M15 8h3M15 12h3",
  },
  {
    name: "swarms",
    title: "Swarms",
    render: swarms,
    icon: "M8 3h4v4H8zM2 13h4v4H2zM14 13h4v4h-4zM10 7v3M4 13v-3h12v3",
  },
  {
    name: "nodes",
    title: "Nodes",
    render: nodes,
    icon: "M3 3h14v5.5H3zM3 11.5h14V17H3zM6 5.75h1M6 14.25h1",
  },
  {
    name: "policies",
    title: "Policies",
    render: policies,
    icon: "M3 6h14M3 14h14M7 3.5v5M13 11.5v5",
  },
  {
    name: "council",
    title: "Council",
    render: council,
    clusterWide: true,
    icon: "m10 2 7 2.5V10c0 4-3 6.5-7 8-4-1.5-7-4-7-8V4.5zM7 10l2 2 4-4",
  },
  {
    name: "schedules",
    title: "Schedules",
    render: schedules,
    icon: "M10 2.5a7.5 7.5 0 1 0 0 15 7.5 7.5 0 0 0 0-15zM10 6v4l3 2",
  },
  {
    name: "deployments",
    title: "Deployments",
    render: deployments,
    icon: "m10 2 7 4v8l-7 4-7-4V6zM3 6l7 4 7-4M10 10v8",
  },
  {
    name: "sessions",
    title: "Sessions",
    render: (route) => (route.path[2] ? sessionPage(route) : sessions(route)),
    icon: "M3 3.5h14v10H9l-4 3.5v-3.5H3zM6.5 7h7M6.5 10h4",
  },
  {
    name: "quotas",
    title: "Quotas",
    render: quotas,
    icon: "M4 16a7.5 7.5 0 1 1 12 0zM10 12l3-4",
  },
  {
    name: "keys",
    title: "Keys",
    render: keys,
    icon: "M6.5 10a3.5 3.5 0 1 0 0 7 3.5 3.5 0 0 0 0-7zM9 11l8-8M14.5 5.5l2.5 2.5",
  },
];

const root = document.getElementById("app");
const visiblePages = () => PAGES.filter((page) => !page.clusterWide || !isLimited());
const brand = () => h("div.brand", null, h("img", { src: "logo.svg", alt: "" }), "Quorate");

/** The route on display, and the controller that ends it when the user navigates. */
let current = null;

/** Parses `#/PAGE/ID?PARAMS`. Pages keep what must outlive a refresh in `state`. */
function parseRoute(signal) {
  const [, path, query] = location.hash.match(/^#?\/?([^?]*)\??(.*)$/);
  // Unlike `decodeURIComponent`, this decoder accepts malformed escapes.
  const decode = (segment) => new URLSearchParams(`s=${segment.replaceAll("+", "%2B")}`).get("s");
  const params = Object.fromEntries(new URLSearchParams(query));
  const namespace = params.namespace || session.caller.namespaces[0] || "default";
  return {
    path: (path || "overview").split("/").map(decode),
    params,
    namespace,
    signal,
    state: {},
  };
}

function toggleTheme() {
  const preferred = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const { dataset } = document.documentElement;
  dataset.theme = (dataset.theme ?? preferred) === "dark" ? "light" : "dark";
  localStorage.setItem(THEME_KEY, dataset.theme);
}

function sidebar(route) {
  const { name, role, namespaces } = session.caller;
  const params = { namespace: route.params.namespace };
  const item = (page, index) =>
    h(
      "a",
      { href: href([page.name], params), "aria-current": page.name === route.path[0] && "page" },
      svg("svg", { viewBox: "0 0 20 20", "aria-hidden": "true" }, svg("path", { d: page.icon })),
      page.title,
      index < 9 && h("kbd", { "aria-hidden": "true" }, index + 1),
    );
  const onchange = (event) =>
    (location.hash = href([route.path[0]], { namespace: event.target.value.trim() }));
  const picker = isLimited()
    ? h(
        "select",
        { onchange, "data-key": namespaces.join() },
        namespaces.map((name) => h("option", { selected: name === route.namespace }, name)),
      )
    : h("input", { onchange, value: route.namespace, autocomplete: "off", spellcheck: "false" });
  return h(
    "aside",
    null,
    brand(),
    h("nav", { "aria-label": "Pages" }, visiblePages().map(item)),
    h("label", null, h("small.muted", null, "Namespace"), picker),
    h(
      "footer",
      null,
      h("p", null, h("strong", null, name), h("small.muted", null, `${role} role`)),
      h(
        "div.actions",
        null,
        h("button", { onclick: toggleTheme }, "Theme"),
        h("button", { onclick: () => signOut() }, "Sign out"),
      ),
    ),
  );
}

/** Renders the current page. After an error, the previous contents stay on display below it. */
async function refresh() {
  const view = current;
  if (!view) return;
  const { route, page } = view;
  const turn = ++view.turn;
  clearTimeout(view.timer);
  const outcome = await page.render(route).then(
    (content) => ({ content }),
    (error) => ({ error }),
  );
  // An overtaken refresh still reports its error, since the later ones may hang as well.
  const isLatest = turn === view.turn;
  if (view !== current || !(isLatest || (outcome.error && turn > view.shown))) return;
  view.shown = turn;

  const [alerts, content] = root.querySelector("main").children;
  if (!outcome.error) view.readAt = Date.now() * 1000;
  const age = view.readAt && `. The contents below are from ${date(view.readAt)}.`;
  update(alerts, outcome.error && notice("bad", describe(outcome.error), age));
  content.classList.toggle("outdated", Boolean(outcome.error));
  if (!outcome.error) update(content, outcome.content);
  else if (!content.hasChildNodes()) update(content, heading(page.title));
  if (isLatest) view.timer = setTimeout(() => document.hidden || refresh(), REFRESH_MS);
}

function leave() {
  current?.controller.abort();
  clearTimeout(current?.timer);
  current = null;
  document.querySelector("dialog")?.close();
}

function showPage() {
  const previous = current?.route;
  leave();
  const controller = new AbortController();
  const route = parseRoute(controller.signal);
  const missing = {
    title: "Not found",
    render: async () => [
      heading("Not found"),
      empty("This page does not exist, or your token may not see it."),
    ],
  };
  const page = visiblePages().find((page) => page.name === route.path[0]) ?? missing;
  current = { route, page, controller, turn: 0, shown: 0 };
  document.title = `${page.title} · Quorate`;
  if (previous?.path.join() === route.path.join() && previous.namespace === route.namespace) {
    // Only a filter or the cursor has changed, so the page keeps its focus.
    if (previous.params.cursor !== route.params.cursor) scrollTo(0, 0);
  } else {
    const main = h("main", { tabindex: -1 }, h("div.alerts"), h("div.page"));
    root.replaceChildren(
      h("button.skip", { onclick: () => main.focus() }, "Skip to content"),
      sidebar(route),
      main,
    );
    scrollTo(0, 0);
    if (previous) main.focus({ preventScroll: true });
  }
  refresh();
}

function showSignIn(error) {
  leave();
  clearSamples();
  document.title = "Sign in · Quorate";
  const input = h("input", { type: "password", required: true, autocomplete: "off" });
  const onsubmit = (event) => {
    event.preventDefault();
    enter(input.value.trim());
  };
  root.replaceChildren(
    h(
      "main.sign-in",
      null,
      h(
        "form.card",
        { onsubmit },
        brand(),
        h("h1", null, "Sign in to this cluster"),
        h("label", null, "API token", input),
        error && notice("bad", sentence(error)),
        h("button.primary", null, "Sign in"),
        h(
          "p.muted",
          null,
          "Use the cluster's admin token, or issue one with ",
          mono("quorate token create"),
          ".",
        ),
      ),
    ),
  );
  input.focus();
}

/** Samples on every page, so that the charts have a history when the user returns to them. */
async function sampleWhileSignedIn() {
  const { caller } = session;
  await takeSample();
  refresh();
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
    if (session.caller !== caller) return;
    if (!document.hidden) await takeSample();
  }
}

async function enter(token) {
  leave();
  clearSamples();
  try {
    await signIn(token);
  } catch (error) {
    return error.status === 401 ? signOut(error.message) : showSignIn(describe(error));
  }
  showPage();
  if (!isLimited()) sampleWhileSignedIn();
}

function navigate() {
  const linked =
    location.hash.startsWith("#token=") && new URLSearchParams(location.hash.slice(1)).get("token");
  // The token must not stay in the address bar, or be reachable with the back button.
  if (linked !== false) history.replaceState(null, "", "#/overview");
  if (linked) enter(linked);
  else if (session.caller) showPage();
  else if (session.token) enter(session.token);
  else showSignIn();
}

function onKey(event) {
  if (
    !current ||
    event.ctrlKey ||
    event.metaKey ||
    event.altKey ||
    event.target.closest("input, select, dialog")
  )
    return;
  if (event.key === "/") root.querySelector("input[type=search]")?.focus();
  else if (event.key === "t") toggleTheme();
  else if (/^[1-9]$/.test(event.key)) root.querySelectorAll("aside nav a")[event.key - 1]?.click();
  else return;
  event.preventDefault();
}

if (localStorage.getItem(THEME_KEY))
  document.documentElement.dataset.theme = localStorage.getItem(THEME_KEY);
addEventListener("hashchange", navigate);
addEventListener("keydown", onKey);
addEventListener("refresh", refresh);
addEventListener("signout", (event) => showSignIn(event.detail));
document.addEventListener("visibilitychange", () => document.hidden || refresh());
navigate();
