// Drives the dashboard of a real cluster in headless Chromium.
// docs/CONTRIBUTING.md says how to run it.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { delimiter, join } from "node:path";
import test from "node:test";

import { WAIT_MS, startCluster, until } from "./cluster.mjs";
import { layout } from "./layout.mjs";
import { failingRequests, lostNodes } from "./outages.mjs";
import { pauses } from "./pauses.mjs";
import { reasons } from "./reasons.mjs";
import { resources } from "./resources.mjs";
import { routing } from "./routing.mjs";
import { sessions } from "./sessions.mjs";
import { traffic } from "./traffic.mjs";
import { workflows } from "./workflows.mjs";

// tests/browser/run installs Playwright under target/.
const { chromium } = createRequire(new URL("../../target/browser/", import.meta.url))(
  "playwright-core",
);

const FIRST_LOAD_BYTES_MAX = 300_000;
const MARKUP = "<script>alert(1)</script><img src=x onerror=alert(2)>";

function findChromium() {
  const names = ["chromium", "chromium-browser", "google-chrome"];
  const paths = process.env.PATH.split(delimiter).flatMap((folder) =>
    names.map((name) => join(folder, name)),
  );
  return (
    process.env.CHROMIUM ??
    paths.find(existsSync) ??
    assert.fail("install Chromium, or set CHROMIUM to its path")
  );
}

/** Opens a tab on a new cluster, and runs `scenarios`. No script error or foreign request may occur. */
async function withDashboard(nodes, scenarios) {
  const args = ["--disable-gpu", "--disable-quic"];
  const browser = await chromium.launch({ executablePath: findChromium(), args });
  let cluster;
  try {
    cluster = await startCluster(nodes);
    const viewport = { width: 1360, height: 860 };
    const page = await browser.newPage({ viewport, colorScheme: "light" });
    page.setDefaultTimeout(WAIT_MS);
    const base = cluster.dashboard.split("#")[0];
    const violations = [];
    page.on("pageerror", (error) => violations.push(error.stack));
    page.on("dialog", (dialog) => {
      violations.push(`injected script ran: ${dialog.message()}`);
      dialog.dismiss();
    });
    page.on("request", (request) => {
      if (new URL(request.url()).origin !== new URL(base).origin) violations.push(request.url());
    });
    page.on("console", (message) => {
      if (/Content Security Policy|Trusted/.test(message.text())) violations.push(message.text());
    });
    await scenarios({
      cluster,
      page,
      base,
      open: (path) => page.goto(`${base}#/${path}`),
      see: (selector, hasText) => page.locator(selector, { hasText }).first().waitFor(),
      button: (name, within = page) => within.getByRole("button", { name, exact: true }),
    });
    assert.deepEqual(violations, []);
  } finally {
    await browser.close();
    await cluster?.stop();
  }
}

/** A single node never loses its leader or its workers, however slow the machine is. */
async function oneNode(t, { cluster, page, base, open, see, button }) {
  const { request } = cluster;
  // No lease expires while the browser is busy.
  const timeouts = { heartbeat_ms: 3_600_000 };
  const submit = async (task) => (await request("POST", "/v1/tasks", { timeouts, ...task })).id;
  const balancer = async () =>
    (await request("GET", "/v1/policies")).policies.find(({ slot }) => slot === "balancer");
  const canary = (builtin) =>
    request("POST", "/v1/policies/balancer", {
      builtin,
      plan: { stages: [{ share_ppm: 500_000, span_ms: 3_600_000 }], soak_ms: 3_600_000 },
    });

  /** Presses a button and confirms its dialog by keyboard, and waits for the message `done`. */
  async function confirm(name, done) {
    await button(name).press("Enter");
    await button(name, page.getByRole("dialog")).press("Enter");
    await see("#toast", done);
  }

  async function signInWith(token) {
    await button("Sign out").click();
    await page.getByLabel("API token").fill(token);
    await page.keyboard.press("Enter");
  }

  await t.test("the link from `quorate dev` signs in, and the first load is small", async () => {
    const response = await page.goto(cluster.dashboard);
    assert.match(
      response.headers()["content-security-policy"],
      /default-src 'none'; script-src 'self';/,
    );
    await see("h1", "Overview");
    assert.equal(page.url(), `${base}#/overview`);
    const sizes = await page.evaluate(() =>
      performance.getEntries().map((entry) => entry.decodedBodySize ?? 0),
    );
    const bytes = sizes.reduce((total, size) => total + size);
    assert.ok(bytes > 0 && bytes < FIRST_LOAD_BYTES_MAX, `the first load is ${bytes} bytes`);
    await page.reload();
    await see("h1", "Overview");
  });

  await t.test("a task is watched from its queue to its result", async () => {
    const id = await submit({ queue: "images", capabilities: ["resize"], input: "photo.jpg" });
    await open("tasks");
    await page.getByRole("link", { name: id }).click();
    await see("h1", "queued");
    await see(".notice", "Why it waits");
    const worker = await cluster.worker({ name: "resizer", capabilities: ["resize"] });
    const { token } = await worker.lease();
    await see(".timeline", "Leased to resizer");
    await request("POST", `/v1/tasks/${id}/complete`, { token, result: "640x480" });
    await see("h1", "completed");
    await see("pre", "640x480");
  });

  await t.test("the charts follow the cluster's metrics", async () => {
    await open("overview");
    await submit({ queue: "reports", capabilities: ["absent"] });
    await page.getByRole("img", { name: /^Queue depth: Queued 1,/ }).waitFor();
    for (const name of [/^Throughput: Tasks [\d.]*[1-9]/, /^Latency: Run p50 \d/])
      await until(`a chart named ${name}`, async () => {
        await submit({ capabilities: ["echo"], input: "hello" });
        return page.getByRole("img", { name }).isVisible();
      });
  });

  await t.test("a queue is paused and resumed", async () => {
    // A browser removes this name from a path unless it is escaped.
    await submit({ queue: "..", capabilities: ["absent"] });
    const row = page.getByRole("row", { name: ".." });
    await button("Pause", row).click();
    await button("Pause", page.getByRole("dialog")).click();
    await see("#toast", "is paused");
    await row.getByText("paused").waitFor();
    await button("Resume", row).click();
    await row.getByText("active").waitFor();
  });

  await t.test("markup stays text in every view, and a dead letter is retried", async () => {
    const worker = await cluster.worker({ name: MARKUP, capabilities: [MARKUP], swarms: ["crew"] });
    const id = await submit({
      queue: MARKUP,
      capabilities: [MARKUP],
      input: MARKUP,
      labels: { note: MARKUP },
    });
    await request("POST", `/v1/tasks/${id}/fail`, {
      token: (await worker.lease()).token,
      reason: MARKUP,
      retry: false,
    });
    const views = [
      ["overview", "Overview"],
      ["agents", "Agents"],
      [`agents/a${worker.id}`, MARKUP],
      ["swarms", "Swarms"],
      ["swarms/crew", "crew"],
      [`tasks/${id}`, id],
      ["tasks?state=dead-letter", "Tasks"],
    ];
    for (const [path, title] of views) {
      await open(path);
      await see("h1", title);
      await see("main", MARKUP);
      assert.equal(await page.locator("main script, main img").count(), 0, path);
    }
    await button("Retry").click();
    await see("#toast", "is queued again");
    assert.equal((await worker.lease()).task, id);
  });

  await t.test("a worker's progress and stack trace are on the task's page", async () => {
    const worker = await cluster.worker({ name: "writer", capabilities: ["write"] });
    const id = await submit({ capabilities: ["write"] });
    const { token } = await worker.lease();
    await request("POST", `/v1/tasks/${id}/progress`, { token, done_ppm: 400000, note: "page 4" });
    await open(`tasks/${id}`);
    await see("main", "page 4");
    const reason = `KeyError: 'name'\n  File "app.py", line 7, in write`;
    await request("POST", `/v1/tasks/${id}/fail`, { token, reason, retry: false });
    await see("pre[aria-label='Stack trace']", "line 7, in write");
    await request("DELETE", `/v1/tasks/${id}`);
  });

  await t.test("a queue's dead letters are retried together, and a task is cancelled", async () => {
    const worker = await cluster.worker({ name: "mailer", capabilities: ["mail"] });
    const ids = [];
    for (const queue of ["mail", "mail", "news"]) {
      const id = await submit({ queue, capabilities: ["mail"] });
      const { token } = await worker.lease();
      await request("POST", `/v1/tasks/${id}/fail`, { token, reason: "bounced", retry: false });
      ids.push(id);
    }
    await request("POST", "/v1/queues/mail/pause");
    await open("tasks?state=dead-letter&queue=mail");
    await see("td", ids[1]);
    await confirm("Retry all", "Queued 2 tasks again.");
    await open(`tasks/${ids[0]}`);
    await see("h1", ids[0]);
    await confirm("Cancel task", "is cancelled");
    const tasks = await Promise.all(ids.map((id) => request("GET", `/v1/tasks/${id}`)));
    assert.deepEqual(
      tasks.map((task) => task.state),
      ["cancelled", "queued", "dead-letter"],
    );
  });

  await workflows(t, { cluster, page, open, see, button, confirm });

  await t.test("agents are found by name and by status", async () => {
    await open("agents?name=MAIL");
    await see("td", "mailer");
    // All of this worker's tasks have failed.
    assert.doesNotMatch(await page.locator("tbody").innerText(), /100%/);
    assert.equal(await page.locator("tbody tr").count(), 1);
    await page.getByRole("link", { name: "Standby" }).click();
    await see(".empty", "No agent matches.");
  });

  await t.test("the overview shows the findings of `quorate doctor`", async () => {
    await submit({ queue: MARKUP, capabilities: ["absent"] });
    await open("overview");
    await see("[data-key=Findings] strong code", MARKUP);
    await see("[data-key=Findings] code", "quorate task cancel");
    await see(".badge", "problem");
  });

  await t.test("a rollout is compared, promoted and rolled back", async () => {
    await request("POST", "/v1/policies/balancer", {
      builtin: "round-robin",
      plan: { soak_ms: 3_600_000 },
    });
    await open("policies");
    await confirm("Promote", "Promoted round-robin.");
    await see("td", "kept");
    await canary("least-used");
    await see("th", "New: least-used");
    await see("th", "Active: round-robin");
    await confirm("Promote", "Promoted least-used.");
    await see("th", "Previous: round-robin");
    assert.equal((await balancer()).name, "least-used");
    await confirm("Roll back", "Rolled back least-used.");
    await see("td", "rolled back");
    await see("dd", "round-robin");
    assert.equal((await balancer()).name, "round-robin");
  });

  await t.test(
    "the keyboard reaches pages and filters, and a refresh keeps typed text",
    async () => {
      await page.keyboard.press("5");
      await see("h1", "Nodes");
      await see("td", "node-1");
      await page.keyboard.press("2");
      await see("h1", "Tasks");
      await page.keyboard.press("/");
      await page.keyboard.type("repo");
      await see("td", await submit({ queue: "other", capabilities: ["absent"] }));
      await page.keyboard.type("rts");
      await page.keyboard.press("Enter");
      await page.getByRole("cell", { name: "other", exact: true }).waitFor({ state: "detached" });
      assert.equal(await page.locator("tbody tr", { hasText: "reports" }).count(), 1);
    },
  );

  await t.test("roles and namespace limits apply, and a revoked token is signed out", async () => {
    await signInWith("wrong");
    await see("[role=alert]", "Invalid bearer token");

    const viewer = await request("POST", "/v1/tokens", { name: "reader", role: "viewer" });
    await page.goto(`${base}#token=${encodeURIComponent(viewer.token)}`);
    await see("aside", "viewer role");
    await open("policies");
    assert.ok(await button("Roll back").isDisabled());

    const limited = await request("POST", "/v1/tokens", {
      name: "team",
      role: "operator",
      namespaces: ["team"],
    });
    await submit({ namespace: "team", queue: "private", capabilities: ["absent"] });
    await signInWith(limited.token);
    await see(".empty", "Your namespaces have no policy of their own.");
    await open("council");
    await see("h1", "Not found");
    await open("overview");
    await see("td", "private");
    await page.getByRole("alert").first().waitFor({ state: "detached" });
    assert.equal(await page.locator("a[href='#/council'], td:has-text('reports')").count(), 0);

    await request("DELETE", "/v1/tokens/team");
    await see("h1", "Sign in");
  });

  await resources(t, { cluster, page, base, open, see, button });
  await routing(t, { cluster, page, base, open, see, confirm });
  await sessions(t, { cluster, page, base, open, see, button, confirm });
  await pauses(t, { cluster, page, open, see, button, confirm });
  await traffic(t, { cluster, page, base, open, see });
  await reasons(t, { cluster, page, base, open, see, button, confirm });
  await failingRequests(t, { cluster, page, open, see, button });
  await layout(t, { cluster, page, open, see });
}

/** Four nodes are the fewest that form a council. */
async function fourNodes(t, { cluster, page, open, see, button }) {
  await t.test("nodes, leaders and the council's decisions are listed", async () => {
    await cluster.request("POST", "/v1/decisions", { topic: MARKUP, value: MARKUP });
    await page.goto(cluster.dashboard);
    await see("h1", "Overview");
    await open("nodes");
    await see("td", "node-4");
    await see("td .badge.info", /^node-\d$/);
    await open("council");
    await see("td code", MARKUP);
    assert.equal(await page.locator("main script, main img").count(), 0);
  });

  await t.test("every page renders in both themes", async () => {
    const backgrounds = new Set();
    for (const theme of ["dark", "light"]) {
      await button("Theme").click();
      backgrounds.add(
        await page
          .locator("html")
          .evaluate((html) => html.computedStyleMap().get("background-color").toString()),
      );
      for (const name of [
        "Overview",
        "Tasks",
        "Agents",
        "Swarms",
        "Nodes",
        "Policies",
        "Council",
        "Schedules",
        "Deployments",
        "Sessions",
        "Quotas",
        "Keys",
      ]) {
        await page.getByRole("navigation", { name: "Pages" }).getByRole("link", { name }).click();
        await see("h1", name);
        await page.getByRole("alert").first().waitFor({ state: "detached" });
        if (process.env.SCREENSHOTS)
          await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}-${theme}.png`) });
      }
    }
    assert.equal(backgrounds.size, 2);
  });

  await lostNodes(t, { cluster, page, open, see });
}

for (const [nodes, scenarios] of [
  [1, oneNode],
  [4, fourNodes],
])
  test(`dashboard of a cluster of ${nodes}`, { timeout: 900_000 }, (t) =>
    withDashboard(nodes, (tools) => scenarios(t, tools)),
  );
