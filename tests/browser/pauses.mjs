// The dashboard's scenarios for failing steps, paused runs, versions and Stop. The test is the
// worker, over plain HTTP.

import assert from "node:assert/strict";
import { join } from "node:path";

import { until } from "./cluster.mjs";

const MARKUP = "<img src=x onerror=alert(5)>";
// No lease expires while the browser is busy.
const timeouts = { heartbeat_ms: 3_600_000 };
const VERSION = "4f2a91c";
const OUTAGE = "ModelHTTPError: status_code: 503, model_name: support";
const BUG = "NameError: name 'limit' is not defined";

const failed = (step, tries, error) => ({ name: `$failed/${tries}/${step}`, value: error });
const step = (name, value) => ({ name, value: JSON.stringify(value) });
const numbered = (...values) =>
  values.map((value, index) => ({ seq: index + 1, data: JSON.stringify(value), in_step: true }));

export async function pauses(t, { cluster, page, open, see, button, confirm }) {
  const { request } = cluster;
  const namespace = "helpdesk";
  const capabilities = ["chat", "refund"];
  const worker = await cluster.worker({
    name: "support",
    namespace,
    capabilities,
    version: VERSION,
    pausing: capabilities,
  });

  const dialog = page.getByRole("dialog");
  const rows = page.locator(".journal tbody tr");
  const row = (name) => rows.filter({ has: page.getByRole("link", { name, exact: true }) });
  const rowNames = () => page.locator(".journal .name").allInnerTexts();
  const fact = (name) => page.locator(`dt:text-is('${name}') + dd`);
  const listed = (name) => page.getByRole("row", { name });

  const submit = async (task) =>
    (await request("POST", "/v1/tasks", { namespace, timeouts, ...task })).id;
  const send = (session, input) => submit({ capabilities: ["chat"], session, input });
  const read = (id) => request("GET", `/v1/tasks/${id}`);

  /** Takes the next task, and returns a function that sends a body to one of its routes. */
  async function lease(from = worker) {
    const { task, token } = await from.lease();
    return (verb, body) => request("POST", `/v1/tasks/${task}/${verb}`, { token, ...body });
  }

  /** Submits a refund that pauses, and returns its id. */
  async function pausedRefund(task) {
    const id = await submit({ capabilities: ["refund"], ...task });
    const report = await lease();
    await report("journal", { entries: [step("look-up", "a teapot")] });
    await report("pause", { reason: BUG });
    return id;
  }

  async function openTask(id) {
    await open(`tasks/${id}?namespace=${namespace}`);
    await see("h1", id);
  }

  async function filter(label, text) {
    await page.getByLabel(label, { exact: true }).fill(text);
    await page.keyboard.press("Enter");
  }

  async function screenshot(name) {
    if (process.env.SCREENSHOTS)
      await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`) });
  }

  await page.goto(cluster.dashboard);
  await see("aside", "admin role");

  await t.test("a model step that fails for good is shown with its tries and error", async () => {
    const plain = await cluster.worker({ name: "plain", namespace, capabilities: ["answer"] });
    const id = await submit({
      capabilities: ["answer"],
      retry: { attempts_max: 2, backoff_ms: 1 },
    });
    const error = `${OUTAGE}\n${MARKUP}`;

    const first = await lease(plain);
    await first("journal", { entries: [step("pay", "receipt-7"), failed("model", 3, error)] });
    await first("fail", { reason: OUTAGE });
    const second = await lease(plain);
    await second("journal", { entries: [failed("model", 2, error)] });
    // The step comes from the note, whatever the attempt's error claims.
    await second("fail", { reason: "the step `other` failed: no" });

    await openTask(id);
    await see("h1", "dead letter");
    assert.deepEqual(await rowNames(), ["model", "pay"]);
    await row("model").getByText("failed 5 times").waitFor();
    await see(".tabs a", "Failed 1");
    await see(".notice", `The step model has failed 5 times: ${OUTAGE}`);

    await row("model").getByRole("link").click();
    await see(".details pre", MARKUP);
    assert.equal(await fact("Tries").innerText(), "5");
    await screenshot("failing-step");

    await request("POST", `/v1/tasks/${id}/retry`);
    const third = await lease(plain);
    await third("journal", { entries: [step("model", "Done.")] });
    await third("complete", {});
    await page.reload();
    await see(".tabs a", "Failed 0");
    assert.equal(await page.locator(".notice").count(), 0);
  });

  const turn = await send("customer-42", "Order 17 arrived broken.");

  await t.test("a paused turn shows its step, its version and what to do", async () => {
    const report = await lease();
    await report("journal", {
      entries: [
        { ...step("look-up", "a teapot for $30"), took_ms: 12 },
        { ...step("refund", "The order is refunded."), took_ms: 5 },
        { name: "$save/2/1", state: { paid: "true" } },
        step("$events/0", { version: VERSION, events: [] }),
        failed("model", 14, OUTAGE),
      ],
    });
    await report("pause", { reason: OUTAGE });

    await openTask(turn);
    await see("h1", "paused");
    assert.deepEqual(await rowNames(), ["model", "look-up", "refund"]);
    assert.equal(await fact("Version").innerText(), VERSION);
    await see(".notice.warn", `The step model has failed 14 times: ${OUTAGE}`);
    await see(".notice.warn", "What to do: repair the cause");
    await screenshot("paused-run");

    await page.getByRole("link", { name: "customer-42" }).click();
    await see("h1", /customer-42 paused/);
    await see(".notice.warn", "The step model has failed 14 times");
    await see("[data-key=Turns] .badge", "paused");
    await screenshot("paused-session");
  });

  await t.test("an agent shows its version and that version's runs", async () => {
    const id = await submit({ capabilities: ["refund"] });
    const entries = [step("look-up", 1), { name: "approve", signal: true }];
    await (
      await lease()
    )("journal", { entries, suspend: { on: ["approve"] } });

    // The paused turn is no longer tied to the version.
    await open(`agents?namespace=${namespace}`);
    await listed("support").getByText(`${VERSION} 1 run`).waitFor();
    await screenshot("versions");
    await page.getByRole("link", { name: "support" }).click();
    assert.equal(await fact("Version").innerText(), `${VERSION} 1 run`);
    await request("POST", `/v1/tasks/${id}/cancel?grace_ms=0`);
  });

  await t.test("paused runs are retried together, and a paused queue is left alone", async () => {
    const refunds = [await pausedRefund({ queue: "eu" }), await pausedRefund({ queue: "us" })];
    await request("POST", `/v1/queues/night/pause?namespace=${namespace}`);
    const held = await submit({ capabilities: ["refund"], queue: "night" });

    await open(`tasks?namespace=${namespace}`);
    await listed(turn).getByText("customer-42").waitFor();
    await listed(held).getByText("queue paused").waitFor();
    assert.deepEqual(await listed(held).locator(".badge").allInnerTexts(), [
      "queued",
      "queue paused",
    ]);
    assert.deepEqual(await listed(turn).locator(".badge").allInnerTexts(), ["paused"]);
    await screenshot("paused-queue");

    await page.getByRole("link", { name: "Paused runs" }).click();
    await listed(turn).getByText("failed 14 times").waitFor();
    const ids = () => page.locator("tbody td:first-child a").allInnerTexts();
    assert.deepEqual(await ids(), [refunds[1], refunds[0], turn]);
    await screenshot("paused-runs");

    await filter("Capability", "refund");
    await listed(turn).waitFor({ state: "detached" });
    await confirm("Retry all", "Queued 2 tasks again.");
    await (
      await lease()
    )("complete", {});
    await (
      await lease()
    )("complete", {});

    const tasks = await Promise.all([...refunds, held, turn].map(read));
    assert.deepEqual(
      tasks.map((task) => task.state),
      ["completed", "completed", "queued", "retrying"],
    );
    await request("POST", `/v1/tasks/${held}/cancel`);
  });

  await t.test("sessions are searched by name, and show their status", async () => {
    await send("Customer-7", "hi");
    const entries = [{ name: "approve", signal: true }];
    await (
      await lease()
    )("journal", { entries, suspend: { on: ["approve"] } });
    await send("guest", "hi");
    await (
      await lease()
    )("complete", {});

    await open(`sessions?namespace=${namespace}`);
    await listed("guest").getByText("idle").waitFor();
    assert.equal(await button("Stop", listed("guest")).count(), 0);
    await screenshot("session-statuses");

    await filter("Name", "CUSTOMER");
    await listed("guest").waitFor({ state: "detached" });
    assert.deepEqual(await page.locator("tbody .badge").allInnerTexts(), ["waiting", "paused"]);
    await filter("Name", "nobody");
    await see(".empty", "No session matches.");
  });

  await t.test("Stop ends a turn, whose page then shows the outcome", async () => {
    await open(`sessions?namespace=${namespace}`);
    await button("Stop", listed("customer-42")).click();
    await button("Stop", dialog).click();
    await see("#toast", `Turn ${turn} is being stopped.`);
    await listed("customer-42").getByText("stopping").waitFor();

    const report = await lease();
    const words = ["Your ", "refund ", "is"];
    await report("journal", {
      entries: [
        step("$aborted/model", words),
        step("$doubt/model", true),
        step("$doubt/mail", true),
        step("$interrupted", "model"),
      ],
      events: numbered(...words),
    });
    await openTask(turn);
    await see(".notice", "Stopping: ");

    await report("fail", { reason: "Cancelled", retry: false });
    await page.reload();
    await see(".notice", "Stopped. The handler has compensated.");
    assert.equal(await fact("Stop").innerText(), "compensated");
    assert.equal(await button("Retry").count(), 0);
    await row("mail").getByText("in doubt").waitFor();
    await row("model").getByText("aborted").waitFor();
    assert.deepEqual(await rowNames(), [
      "look-up",
      "refund",
      "mail",
      "model",
      "$cancel",
      "$interrupted",
    ]);
    await screenshot("stopped-turn");
  });

  await t.test("a Stop that was left open does not stop the next turn", async () => {
    const first = await send("customer-9", "one");
    const next = await send("customer-9", "two");
    const report = await lease();
    await open(`sessions/chat/customer-9?namespace=${namespace}`);
    await see("h1", "customer-9 running");
    await button("Stop").click();

    await report("complete", {});
    await button("Stop", dialog).click();
    await see("#toast", `Turn ${first} had already ended.`);
    assert.equal((await read(next)).run?.cancel, undefined);
  });

  await t.test("an agent's tokens are joined into text, for each speaker", async () => {
    const text = (text, more) => ({ type: "text", text, ...more });
    const legal = { parent: "call-1", run: "r1", agent: "legal" };
    const sales = { parent: "call-1", run: "r2", agent: "sales" };
    const tool = { type: "tool", call: "call-1", tool: "ask_experts" };
    const events = numbered(
      { type: "thinking", text: "The customer " },
      { type: "thinking", text: "wants a refund." },
      text("Let me "),
      text("ask."),
      tool,
      text("Within ", legal),
      text("Offer ", sales),
      text("30 days.", legal),
      text("a voucher.", sales),
      text("You get "),
      text(MARKUP),
    );
    await (
      await lease()
    )("complete", { events });

    const shown = page.getByRole("log", { name: "Events" }).locator("p");
    await until("the last token", async () =>
      (await shown.allTextContents()).join().includes(MARKUP),
    );
    assert.deepEqual(await shown.allTextContents(), [
      "thinking The customer wants a refund.",
      "Let me ask.",
      JSON.stringify(tool),
      "legal Within 30 days.",
      "sales Offer a voucher.",
      `You get ${MARKUP}`,
    ]);
    await screenshot("tokens");
  });
}
