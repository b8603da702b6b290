// The dashboard's scenario for long names, on a desktop and on a phone.

import assert from "node:assert/strict";
import { join } from "node:path";

const PHONE = { width: 375, height: 740 };
const STEP = "reconcile_the_customer_invoices_with_the_payment_ledger";
const long = (prefix) => prefix.padEnd(60, "0123456789abcdef");

export async function screenshot(page, name) {
  if (process.env.SCREENSHOTS)
    await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`), fullPage: true });
}

/** Runs in the page. Lists what leaves the view, or is printed beyond its box. */
function overflows(html) {
  const view = html.ownerDocument.defaultView;
  const isSpilling = (element) =>
    element.scrollWidth > element.clientWidth + 1 &&
    view.getComputedStyle(element).textOverflow !== "ellipsis";
  const isOutside = (element) => element.getBoundingClientRect().right > html.clientWidth;

  const boxes = [html, ...html.querySelectorAll("td, th, dd, .card, .notice, .scroll")];
  const buttons = [...html.querySelectorAll("button")];
  const found = [...boxes.filter(isSpilling), ...buttons.filter(isOutside)];
  return found.map((element) => `${element.tagName} ${element.textContent.slice(0, 60)}`);
}

export async function layout(t, { cluster, page, open, see }) {
  const { request } = cluster;
  const [namespace, capability, queue, session] = ["ns", "cap", "queue", "session"].map(long);
  const capabilities = [capability];
  const labels = { note: long("label") };
  const swarms = [long("swarm")];
  const version = long("version");
  const registration = { namespace, capabilities, labels, version, pausing: capabilities };
  const worker = await cluster.worker({ name: long("worker"), swarms, ...registration });

  const slot = `balancer/namespace=${namespace}/capability=${capability}`;
  await request("POST", `/v1/policies/${encodeURIComponent(slot)}`, {
    builtin: "zone",
    config: JSON.stringify({ label: long("rack") }),
    plan: { soak_ms: 3_600_000 },
  });

  const timeouts = { heartbeat_ms: 3_600_000 };
  const task = { namespace, capabilities, queue, session, labels, timeouts, input: long("input") };
  const { id } = await request("POST", "/v1/tasks", task);
  const { token } = await worker.lease();
  const error = long("error").repeat(3);
  const entries = [
    { name: long("step"), value: JSON.stringify(long("value")) },
    { name: `$failed/3/${STEP}`, value: error },
  ];
  await request("POST", `/v1/tasks/${id}/journal`, { token, entries });
  await request("POST", `/v1/tasks/${id}/pause`, { token, reason: error });

  const views = [
    ["overview", "overview?", queue],
    ["tasks", "tasks?", id],
    ["paused", "tasks?state=paused&", STEP],
    ["task", `tasks/${id}?entry=${STEP}&`, "Tries"],
    ["sessions", "sessions?", "Stop"],
    ["session", `sessions/${capability}/${session}?`, id],
    ["agents", "agents?", long("worker")],
    ["agent", `agents/a${worker.id}?`, "from"],
    ["swarms", "swarms?", long("swarm")],
    ["policies", `policies?slot=${encodeURIComponent(slot)}&`, "Error rate"],
  ];

  await t.test("long names wrap on every page, also on a phone", async () => {
    await page.goto(cluster.dashboard);
    await see("h1", "Overview");

    const desktop = page.viewportSize();
    const found = [];
    for (const [name, path, cell] of views) {
      await open(`${path}namespace=${namespace}`);
      await see("td", cell);
      for (const viewport of [PHONE, desktop]) {
        await page.setViewportSize(viewport);
        const label = `long-${name}-${viewport.width}`;
        await screenshot(page, label);
        const faults = await page.locator("html").evaluate(overflows);
        found.push(...faults.map((fault) => `${label}: ${fault}`));
      }
    }
    assert.deepEqual(found, []);
  });
}
