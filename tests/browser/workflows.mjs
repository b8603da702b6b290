// The dashboard's scenarios for workflows. The test is the worker, over plain HTTP.

import assert from "node:assert/strict";
import { join } from "node:path";

const MARKUP = "<img src=x onerror=alert(3)>";
// No lease expires while the browser is busy.
const timeouts = { heartbeat_ms: 3_600_000 };

export async function workflows(t, { cluster, page, open, see, button, confirm }) {
  const { request } = cluster;
  const orders = await cluster.worker({ name: "orders", capabilities: ["order"] });
  const shipper = await cluster.worker({ name: "shipper", capabilities: ["ship"] });
  const rows = page.locator(".journal tbody tr");
  const row = (name) => rows.filter({ has: page.getByRole("link", { name, exact: true }) });
  const rowNames = () => page.locator(".journal .name").allInnerTexts();
  const fact = (name) => page.locator(`dt:text-is('${name}') + dd`);
  const select = (name) => row(name).getByRole("link", { name, exact: true }).click();
  const dialog = page.getByRole("dialog");
  const submit = async (task) =>
    (await request("POST", "/v1/tasks", { capabilities: ["order"], timeouts, ...task })).id;

  /** Takes the worker's next task, and sends `body` to its route `verb`. */
  async function attempt(worker, verb, body) {
    const { task, token } = await worker.lease();
    await request("POST", `/v1/tasks/${task}/${verb}`, { token, ...body });
    return task;
  }

  /** Suspends the worker's next task after `entries`, and wakes it with the signal `name`. */
  async function suspendAndWake(name, entries = []) {
    const task = await attempt(orders, "journal", {
      entries: [...entries, { name, signal: true }],
      suspend: { on: [name] },
    });
    await request("PUT", `/v1/tasks/${task}/signals/${name}`, { value: "yes" });
  }

  async function screenshot(name) {
    if (process.env.SCREENSHOTS)
      await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`), fullPage: true });
  }

  const id = await submit({
    idempotency_key: "order-1042",
    labels: { customer: "acme" },
    input: '{"items": ["book", "lamp"]}',
  });
  const ship = (input) => ({
    name: `ship/${input}`,
    child: { capabilities: ["ship"], input, timeouts },
  });
  await attempt(orders, "journal", {
    entries: [{ name: "charge", value: '"receipt-7"', took_ms: 20 }, ship("book")],
    suspend: { on: ["ship/book"] },
  });
  const book = await attempt(shipper, "complete", { result: "parcel 1" });
  await attempt(orders, "journal", { entries: [ship("lamp")], suspend: { on: ["ship/lamp"] } });
  await attempt(shipper, "fail", { reason: "out of stock\n  at ship.js:7", retry: false });
  await attempt(orders, "journal", {
    entries: [{ name: "approval", signal: true, timeout_ms: 86_400_000 }],
    suspend: { on: ["approval"] },
  });

  await t.test("runs are listed with their key, labels and progress", async () => {
    await open("tasks");
    const run = page.getByRole("row", { name: id });
    await run.getByText("3 of 4").waitFor();
    assert.match(await run.innerText(), /order-1042[^]*waiting[^]*customer=acme/);
    assert.equal(await page.getByRole("link", { name: book }).count(), 0);
    await page.getByRole("link", { name: "Show children" }).click();
    await page.getByRole("row", { name: book }).getByText("ship/book").waitFor();
  });

  await t.test("a run is found by its idempotency key", async () => {
    const other = await submit({ capabilities: ["absent"], idempotency_key: "order 7&8" });
    const find = async (key) => {
      await page.getByLabel("Idempotency key").fill(key);
      await page.keyboard.press("Enter");
    };

    await open("tasks");
    await find("order 7&8");
    await page.getByRole("row", { name: id }).waitFor({ state: "detached" });
    await page.getByRole("row", { name: other }).waitFor();
    assert.equal(await page.locator("tbody tr").count(), 1);

    await find("order");
    await see(".empty", "No task matches.");
    await request("POST", `/v1/tasks/${other}/cancel`);
  });

  await t.test("a run's page draws its journal, and links parent and children", async () => {
    await open(`tasks/${id}`);
    await row("approval").getByText("pending").waitFor();
    assert.deepEqual(await rowNames(), ["charge", "ship/book", "ship/lamp", "approval"]);
    const start = async (name) => parseFloat(await row(name).locator("rect").getAttribute("x"));
    assert.ok((await start("charge")) < (await start("approval")));
    await see(".preview", "receipt-7");
    await page.getByRole("link", { name: "ship/lamp" }).click();
    await see(".details pre", "at ship.js:7");
    await see(".details pre", /^lamp$/);
    if (process.env.SCREENSHOTS)
      await page.screenshot({ path: join(process.env.SCREENSHOTS, "Run.png") });
    await row("ship/book").getByRole("link", { name: book }).click();
    await see("h1", book);
    await see("pre", "parcel 1");
    await page.getByRole("link", { name: id }).click();
    await see("h1", id);
  });

  await t.test("a signal is sent, and a second value is refused", async () => {
    await button("Send signal").click();
    assert.equal(await dialog.getByLabel("Name").inputValue(), "approval");
    await dialog.getByLabel("Value").fill(MARKUP);
    await page.keyboard.press("Enter");
    await see("#toast .good", "has the signal");
    await row("approval").getByText(MARKUP).waitFor();
    await button("Send signal").click();
    await dialog.getByLabel("Name").fill("approval");
    await page.keyboard.press("Enter");
    await see("dialog [role=alert]", "approval");
    await button("Go back", dialog).click();
  });

  await t.test("a failed run is retried with its failed child", async () => {
    await attempt(orders, "fail", { reason: "the lamp was not shipped", retry: false });
    await see(".notice.bad", "the lamp was not shipped");
    await button("Retry").click();
    await row("ship/lamp").getByText("pending").waitFor();
    await attempt(shipper, "complete", { result: "parcel 2" });
    await row("ship/lamp").getByText("parcel 2").waitFor();
  });

  async function cancelAtOnce() {
    await button("Cancel task").click();
    await dialog.getByLabel("Grace period").fill("0");
    await page.keyboard.press("Enter");
    await see("#toast", "is cancelled");
  }

  await t.test("a cancelled run compensates, and a retry withdraws the cancel", async () => {
    const { token } = await orders.lease();
    await confirm("Cancel task", "is being cancelled");
    await see("h1", "cancelling");
    await row("$cancel").waitFor();
    const entries = [{ name: "$interrupted", value: '"mail"\n' }];
    await request("POST", `/v1/tasks/${id}/journal`, { token, entries });
    await row("$interrupted").getByText("interrupted at mail").waitFor();
    await request("POST", `/v1/tasks/${id}/fail`, { token, reason: "refunded", retry: false });
    await see("h1", "cancelled");
    await button("Retry").click();
    await row("$cancel").waitFor({ state: "detached" });
    await attempt(orders, "complete", { result: "done" });
  });

  await t.test("a failed run shows its failed step first, and folds what repeats", async () => {
    const run = await submit({ retry: { attempts_max: 3, backoff_ms: 1 } });
    const coupon = { name: "coupon", error: "expired", cause: '{"type": "KeyError"}' };
    await suspendAndWake("stock", [{ name: "reserve", value: "1" }, coupon]);
    await suspendAndWake("address");
    await suspendAndWake("approval");
    const reason = `StepFailed: the step 'charge' failed: declined\n  File "pay.py", line 7`;
    const entries = [{ name: "$failed/1/charge", value: "declined" }];
    for (let failures = 0; failures < 3; failures++) {
      const { token } = await orders.lease();
      await request("POST", `/v1/tasks/${run}/journal`, { token, entries });
      await request("POST", `/v1/tasks/${run}/fail`, { token, reason });
    }

    await open(`tasks/${run}`);
    await row("charge").getByText("declined").waitFor();
    assert.equal((await rowNames())[0], "charge");
    await see(".tabs a", "Failed 2");
    assert.equal(await fact("Attempts").innerText(), "3");
    assert.equal(await fact("Wake-ups").innerText(), "3");
    await see(".timeline", "Suspended 3 times");
    assert.equal(await page.locator(".timeline li").count(), 6);
    assert.equal(await page.locator(".timeline pre").count(), 1);

    await select("charge");
    await see(".details pre", "declined");
    assert.equal(await button("Retry from here").count(), 0);
    await select("coupon");
    await see(".details pre", "expired");
    assert.equal(await fact("Result").count(), 0);
    await screenshot("failed-run");
  });

  await t.test("wake-ups beyond the kept history are not counted as attempts", async () => {
    const run = await submit({});
    for (let turn = 0; turn < 19; turn++) await suspendAndWake(`turn-${turn}`);
    await attempt(orders, "complete", { result: "done" });

    await open(`tasks/${run}`);
    await see(".timeline", "4 earlier leases");
    assert.equal(await fact("Attempts").innerText(), "At least 1");
    assert.match(await fact("Wake-ups").innerText(), /^At least 15\. .* 16 of 20 leases/);
  });

  await t.test("notes show a running step, a back-off and a divergence", async () => {
    const run = await submit({ retry: { attempts_max: 3, backoff_ms: 1 } });
    let lease = await orders.lease();
    const send = (verb, body) =>
      request("POST", `/v1/tasks/${run}/${verb}`, { token: lease.token, ...body });
    const write = (...entries) => send("journal", { entries });
    const note = (name) => ({ name, value: "null", took_ms: 3000 });

    await write(note("$running/charge"), note("$timer/charge"), note("$patch/0/mail"));
    await open(`tasks/${run}`);
    await row("charge").getByText("running").waitFor();
    await see(".notice", "In progress: step charge has been running");
    assert.deepEqual(await rowNames(), ["charge"]);

    // The result removes the note, and the new note keeps the number of entries from falling.
    await write({ name: "charge", value: "7" }, note("$running/mail"));
    await row("mail").getByText("running").waitFor();
    assert.deepEqual((await rowNames()).sort(), ["charge", "mail"]);
    await row("charge").getByText("completed").waitFor();

    // The note of a failed attempt stays in the journal.
    await send("fail", { reason: "crashed" });
    lease = await orders.lease();
    await request("PUT", `/v1/tasks/${run}/signals/pack`, { value: "early" });
    await write({ name: "pack", value: "8" }, { name: "$diverged", value: `"skipped ${MARKUP}"` });
    await see(".notice.warn", `A replay diverged: skipped ${MARKUP}`);
    await row("pack").filter({ hasText: "unread" }).getByText("early").waitFor();
    assert.deepEqual((await rowNames()).sort(), ["charge", "pack", "pack"]);

    const backOff = "$retry/1/mail/eu";
    await send("journal", {
      entries: [
        { name: "$retry/0/mail/eu", sleep_ms: 1 },
        { name: backOff, sleep_ms: 3_600_000 },
      ],
      suspend: { on: [backOff] },
    });
    await row("mail/eu").getByText("try 3 is due in").waitFor();
    await row("mail/eu").getByText("try 2").waitFor({ state: "detached" });
    await see(".notice", "Why it waits");
    await screenshot("notes");
    await cancelAtOnce();
  });

  await t.test("a run is retried from a recorded step", async () => {
    const run = await submit({});
    const record = async (token, names) => {
      for (const name of names) {
        const entries = [{ name, value: "1" }];
        await request("POST", `/v1/tasks/${run}/journal`, { token, entries });
      }
    };
    const first = await orders.lease();
    await record(first.token, ["a", "b & c", "d"]);

    await open(`tasks/${run}`);
    await select("b & c");
    await fact("Result").waitFor();
    assert.equal(await button("Retry from here").count(), 0);

    const failure = { reason: "wrong price", retry: false };
    await request("POST", `/v1/tasks/${run}/fail`, { token: first.token, ...failure });
    await button("Retry from here").click();
    await see("dialog", "This entry and whatever began after it are forgotten");
    await button("Retry from here", dialog).click();
    await row("d").waitFor({ state: "detached" });
    assert.deepEqual(await rowNames(), ["a"]);

    // Between two refreshes, another operator's retry removes a step, and others are added.
    const second = await orders.lease();
    await record(second.token, ["e"]);
    await row("e").waitFor();
    await open("nodes");
    await see("h1", "Nodes");
    await request("POST", `/v1/tasks/${run}/fail`, { token: second.token, ...failure });
    await request("POST", `/v1/tasks/${run}/retry?from=e`);
    const third = await orders.lease();
    await record(third.token, ["f", "g"]);

    await open(`tasks/${run}`);
    await row("g").waitFor();
    assert.deepEqual(await rowNames(), ["a", "f", "g"]);
    await request("POST", `/v1/tasks/${run}/complete`, { token: third.token, result: "done" });
  });

  await t.test("a journal of 10,000 entries is paginated and searched", async () => {
    const wide = await submit({});
    const { token } = await orders.lease();
    for (let after = 0; after < 10_000; after += 1000) {
      const entries = Array.from({ length: 1000 }, (_, index) => {
        const n = after + index;
        return { name: `page/${n}`, ...(n === 7777 ? { error: "torn" } : { value: `${n}` }) };
      });
      await request("POST", `/v1/tasks/${wide}/journal`, { token, after, entries });
    }
    await open(`tasks/${wide}`);
    await see(".card", "1 to 50 of 10,000");
    assert.equal(await rows.count(), 50);
    await page.getByRole("link", { name: "Next page" }).click();
    await row("page/50").waitFor();
    await page.getByRole("link", { name: "Failed" }).click();
    await row("page/7777").getByText("torn").waitFor();
    await page.getByRole("link", { name: "All" }).click();
    await see(".card", "of 10,000");
    await page.getByLabel("Entry name").fill("page/999");
    await page.keyboard.press("Enter");
    await see(".card", "1 to 11 of 11");
    await cancelAtOnce();
  });
}
