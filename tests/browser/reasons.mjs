// The dashboard's scenarios for the counts, reasons and buttons that a namespace's operator sees.
// The test is the worker, over plain HTTP.

import assert from "node:assert/strict";

import { screenshot } from "./layout.mjs";

const HOUR_MS = 3_600_000;
// No lease expires while the browser is busy.
const timeouts = { heartbeat_ms: HOUR_MS };
const SUPERSEDED = "a later turn of its session has started";

export async function reasons(t, { cluster, page, base, open, see, button, confirm }) {
  const { request } = cluster;
  const namespace = "bazaar";
  const capabilities = ["sell"];
  const registration = { name: "seller", namespace, capabilities, pausing: capabilities };
  const worker = await cluster.worker(registration);
  const tile = (label) => page.locator(`.tile:has(> span:text-is('${label}'))`);
  const listed = () => page.locator("tbody td:first-child a").allInnerTexts();

  /** Submits and leases a task. The result's `report` sends a body to one of its routes. */
  async function start(task) {
    await request("POST", "/v1/tasks", { namespace, capabilities, timeouts, ...task });
    const { task: id, token } = await worker.lease();
    const report = (verb, body) => request("POST", `/v1/tasks/${id}/${verb}`, { token, ...body });
    return { id, report };
  }

  async function suspend(entries) {
    const { id, report } = await start();
    await report("journal", { entries, suspend: { on: [entries.at(-1).name] } });
    return id;
  }

  async function failedTurn(session, input) {
    const { id, report } = await start({ session, input });
    await report("fail", { reason: "no such order", retry: false });
    return id;
  }

  await t.test("a rollout shows its rule, its configuration and its error mode", async () => {
    const slot = "balancer/namespace=zoned";
    await request("POST", `/v1/policies/${encodeURIComponent(slot)}`, {
      builtin: "zone",
      config: '{"label": "rack"}',
      rules: { on_error: "reject", refused_ppm: 50_000 },
      plan: { stages: [{ share_ppm: 250_000, span_ms: HOUR_MS }], soak_ms: HOUR_MS },
    });
    await page.goto(cluster.dashboard);
    await see("h1", "Overview");
    await open(`policies?slot=${encodeURIComponent(slot)}`);

    const rollout = await page.locator("[data-key='Rollout of zone']").innerText();
    assert.match(rollout, /rolls back if refused calls exceed 5%/);
    assert.match(rollout, /Configuration\s+\{"label": ?"rack"\}\s+On error\s+Reject/);
    await screenshot(page, "rollout-rules");
  });

  const grant = { name: "merchant", role: "operator", namespaces: [namespace] };
  const { token } = await request("POST", "/v1/tokens", grant);
  await page.goto(`${base}#token=${encodeURIComponent(token)}`);
  await see("aside", "merchant");

  await t.test("runs that wait for signals are not said to wait for an agent", async () => {
    for (let runs = 0; runs < 9; runs++) await suspend([{ name: "approve", signal: true }]);
    await page.reload();
    assert.match(await tile("Queued").innerText(), /^Queued\s+9\s+9 waiting for a signal/);
  });

  await t.test("a namespace's operator sees its failing and paused runs, with links", async () => {
    const paused = await start();
    await paused.report("journal", { entries: [{ name: "look-up", value: "1" }] });
    await paused.report("pause", { reason: "NameError" });
    const backingOff = await suspend([
      { name: "$failed/1/charge", value: "declined" },
      { name: "$retry/0/charge", sleep_ms: HOUR_MS },
    ]);

    await page.reload();
    await see("h1", "Overview");
    assert.equal(await page.locator(".heading .badge.good").count(), 0);
    assert.equal(await tile("Failing").locator("strong").innerText(), "1");
    assert.equal(await tile("Paused").locator("strong").innerText(), "1");
    await screenshot(page, "operator");

    await page.getByRole("link", { name: "1 paused run" }).click();
    await see("td", "NameError");
    assert.deepEqual(await listed(), [paused.id]);
    await open("overview");
    await tile("Failing").click();
    await see("td", "declined");
    assert.deepEqual(await listed(), [backingOff]);
    await screenshot(page, "failing-runs");
  });

  const superseded = await failedTurn("ann", "refund order 0");
  const second = await start({ session: "ann", input: '"refund order 7"' });
  const events = [{ seq: 1, data: '"Looking it up."', in_step: true }];
  await second.report("complete", { events, result: '"Refunded."' });

  await t.test("a transcript has each turn's message and result", async () => {
    const third = await start({ session: "ann", input: "thanks" });
    await open("sessions/sell/ann");
    await see("[role=log] article", /message refund order 0.*no such order/);
    await see("[role=log] article", /message refund order 7Looking it up\.result Refunded\./);
    await see("[role=log] article", /message thanks$/);
    await third.report("complete", { result: "You are welcome." });
    await see("[role=log] article", /message thanksresult You are welcome\./);
    await screenshot(page, "transcript");
  });

  await t.test("a superseded turn has no Retry, while the latest turn has", async () => {
    const latest = await failedTurn("bob", "hi");
    await open("tasks?state=dead-letter");
    await button("Retry", page.getByRole("row", { name: latest })).waitFor();
    assert.equal(await button("Retry", page.getByRole("row", { name: superseded })).count(), 0);

    await open(`tasks/${superseded}`);
    await see(".notice", `This task cannot be retried, because ${SUPERSEDED}.`);
    assert.equal(await button("Retry").count(), 0);
  });

  await t.test("Retry all says why it has skipped a turn", async () => {
    await open("tasks?state=dead-letter");
    await confirm("Retry all", "Queued 1 task again.");
    const summary = `Queued 1 task again. Skipped 1 task because ${SUPERSEDED}.`;
    assert.equal(await page.locator("#toast").innerText(), summary);

    const { task, token } = await worker.lease();
    await request("POST", `/v1/tasks/${task}/complete`, { token });
  });

  await t.test("a run that has compensated has no Retry", async () => {
    const { id, report } = await start();
    await report("journal", { entries: [{ name: "charge", value: "1" }] });
    await request("POST", `/v1/tasks/${id}/cancel`);
    await report("journal", { entries: [{ name: "$interrupted", value: '"ship"' }] });
    await report("journal", { entries: [{ name: "refund", value: "1" }] });
    await report("fail", { reason: "Cancelled", retry: false });

    await open(`tasks/${id}?entry=charge`);
    await see("h1", "cancelled");
    assert.equal(await page.getByRole("button", { name: "Retry" }).count(), 0);
    await see(".notice", "cannot be retried, because it has compensated for its steps.");
  });
}
