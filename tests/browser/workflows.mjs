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
  const dialog = page.getByRole("dialog");
  const submit = async (task) =>
    (await request("POST", "/v1/tasks", { capabilities: ["order"], timeouts, ...task })).id;

  /** Takes the worker's next task, and sends `body` to its route `verb`. */
  async function attempt(worker, verb, body) {
    const { task, token } = await worker.lease();
    await request("POST", `/v1/tasks/${task}/${verb}`, { token, ...body });
    return task;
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

  await t.test("a run's page draws its journal, and links parent and children", async () => {
    await open(`tasks/${id}`);
    await row("approval").getByText("pending").waitFor();
    const names = await page.locator(".journal .name").allInnerTexts();
    assert.deepEqual(names, ["charge", "ship/book", "ship/lamp", "approval"]);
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
    await row("approval").getByText(MARKUP).waitFor();
    await button("Send signal").click();
    await dialog.getByLabel("Name").fill("approval");
    await page.keyboard.press("Enter");
    await see("#toast .bad", "approval");
  });

  await t.test("a failed run is retried with its failed child", async () => {
    await attempt(orders, "fail", { reason: "the lamp was not shipped", retry: false });
    await see(".notice.bad", "the lamp was not shipped");
    await button("Retry").click();
    await row("ship/lamp").getByText("pending").waitFor();
    await attempt(shipper, "complete", { result: "parcel 2" });
    await row("ship/lamp").getByText("parcel 2").waitFor();
  });

  await t.test("a run is cancelled gracefully, and a retry withdraws that", async () => {
    const { token } = await orders.lease();
    await button("Cancel task").click();
    await dialog.getByLabel("Grace period").fill("3600");
    await page.keyboard.press("Enter");
    await see("h1", "cancelling");
    await row("$cancel").waitFor();
    await request("POST", `/v1/tasks/${id}/fail`, { token, reason: "refunded", retry: false });
    await see("h1", "cancelled");
    await button("Retry").click();
    await row("$cancel").waitFor({ state: "detached" });
    await attempt(orders, "complete", { result: "done" });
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
    await confirm("Cancel task", "is cancelled");
  });
}
