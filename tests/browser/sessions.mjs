// The dashboard's scenarios for sessions and events. The test is the worker, over plain HTTP.

import assert from "node:assert/strict";
import { join } from "node:path";

import { until } from "./cluster.mjs";

const MARKUP = "<img src=x onerror=alert(4)>";
// No lease expires while the browser is busy.
const timeouts = { heartbeat_ms: 3_600_000 };
const APPROVAL = { name: "approve", signal: true };

/** A step's events with these values, numbered from `first`. */
const numbered = (first, ...values) =>
  values.map((value, index) => ({ seq: first + index, data: JSON.stringify(value), in_step: true }));

export async function sessions(t, { cluster, page, base, open, see, button, confirm }) {
  const { request } = cluster;
  const namespace = "support";
  const worker = await cluster.worker({ name: "assistant", namespace, capabilities: ["chat"] });
  const dialog = page.getByRole("dialog");

  const openChat = () => open(`sessions/chat/customer-42?namespace=${namespace}`);
  const submit = async (task) =>
    (await request("POST", "/v1/tasks", { namespace, capabilities: ["chat"], timeouts, ...task })).id;
  const send = (input) => submit({ session: "customer-42", input });

  /** Takes the next task, and returns a function that sends a body to one of its routes. */
  async function lease() {
    const { task, token } = await worker.lease();
    return (verb, body) => request("POST", `/v1/tasks/${task}/${verb}`, { token, ...body });
  }

  /** Waits until the events on display are exactly these lines. */
  function seeEvents(...lines) {
    const shown = page.getByRole("log", { name: "Events" }).locator("p");
    const expected = lines.join("\n");
    return until(expected, async () => (await shown.allTextContents()).join("\n") === expected);
  }

  async function screenshot(name) {
    if (process.env.SCREENSHOTS)
      await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`), fullPage: true });
  }

  await page.goto(cluster.dashboard);
  await see("aside", "admin role");

  const greeting = "Hello! How can I help?";
  const offer = ["I can refund order 1042.", '{"tool":"refund","cents":1999}'];

  await t.test("a session's events arrive live, and dropped ones disappear", async () => {
    await send("hi");
    await open(`sessions?namespace=${namespace}`);
    await page.getByRole("link", { name: "customer-42" }).click();

    const first = await lease();
    await first("events", { events: numbered(1, "Good ", "mor") });
    await seeEvents("Good mor");
    await first("events", { drops: [{ seq: 3, ranges: [[1, 2]] }], events: numbered(4, "Hey") });
    await seeEvents("Hey");
    await first("fail", { reason: "the model timed out" });

    const second = await lease();
    const events = numbered(1, "Hello! ", "How can I help?");
    await second("events", { events });
    await seeEvents(greeting);
    const state = { history: JSON.stringify(["hi", greeting]), plan: '"gold"' };
    await second("complete", { events, state });
    await see("[role=log] .badge", "completed");
    await see("[data-key=State] td", "gold");
    await seeEvents(greeting);
  });

  await t.test("a waiting turn keeps its events, progress and output", async () => {
    await send("{");
    await (await lease())("fail", { reason: "the message is not JSON", retry: false });
    const turn = await send("refund order 1042");
    const report = await lease();
    await report("progress", { done_ppm: 500_000, note: "needs approval" });
    await report("output", { offset: 0, chunk: "Refund: 19.99 " });
    // The euro sign is split between two chunks.
    await report("output", { offset: 14, chunk: { base64: "4oI=" } });
    await open(`tasks/${turn}`);
    await see("[data-key=Output]", "Refund: 19.99");
    await report("output", { offset: 16, chunk: { base64: "rA==" } });
    await see("[data-key=Output]", "Refund: 19.99 €");
    await report("journal", {
      entries: [{ name: "model", value: "1" }, APPROVAL],
      events: numbered(1, offer[0], JSON.parse(offer[1])),
      suspend: { on: ["approve"] },
    });

    await page.reload();
    await see("h1", "waiting");
    await seeEvents(...offer);
    await see(".notice", "50% needs approval");
    await see("[data-key=Output]", "Refund: 19.99 €");
    await screenshot("turn");

    await page.getByRole("link", { name: "customer-42" }).click();
    await see(".notice", "awaits a signal: approve");
    await see("[data-key=Turns] td", "the message is not JSON");
    await page.getByRole("link", { name: "history" }).click();
    await see("pre.selected", greeting);
    await seeEvents(greeting, ...offer);
    await screenshot("session");
  });

  await t.test("a signal goes only to the turn that was on display", async () => {
    const next = await send("and order 1043");
    await confirm("Send signal", "has the signal");
    await (await lease())("complete", {});
    await (await lease())("journal", { entries: [APPROVAL], suspend: { on: ["approve"] } });
    await page.reload();
    await button("Send signal").click();

    await request("POST", `/v1/tasks/${next}/cancel?grace_ms=0`);
    const last = await send("and order 1044");
    await (await lease())("journal", { entries: [APPROVAL], suspend: { on: ["approve"] } });
    await button("Send signal", dialog).click();
    await see("dialog [role=alert]", next);
    await button("Go back", dialog).click();
    assert.deepEqual((await request("GET", `/v1/tasks/${last}`)).waiting.on, ["approve"]);
  });

  await t.test("a session that is deleted and started again shows no old events", async () => {
    await seeEvents(greeting, ...offer);
    await request("DELETE", `/v1/sessions/chat/customer-42?namespace=${namespace}&force=true`);
    await send("hi");
    await (await lease())("complete", { events: numbered(1, "Welcome.") });
    await seeEvents("Welcome.");
    await see(".empty", "The state is empty.");
  });

  let labelledTask;
  await t.test("a task's events continue after a retry, and only the latest are kept", async () => {
    // This label does not make a turn.
    const id = await submit({ labels: { "quorate.session": "customer-42" } });
    labelledTask = id;
    const first = await lease();
    await first("journal", { entries: [{ name: "a", value: "1" }], events: numbered(1, 1) });
    await first("fail", { reason: "broken", retry: false });
    await open(`tasks/${id}`);
    await seeEvents("1");
    assert.equal(await page.getByRole("link", { name: "customer-42" }).count(), 0);

    await button("Retry").click();
    const second = await lease();
    await second("events", { events: numbered(1, 2) });
    await seeEvents("1", "2");

    const long = ["a ", "b ", "c ", "d "].map((word) => word.repeat(30_000));
    await second("complete", { events: numbered(1, 2, ...long) });
    await see("[data-key=Events]", "older events are not shown");
    await seeEvents(long.slice(1).join(""));
  });

  await t.test("a large state has pages, and names and values stay text", async () => {
    const name = `a/../${MARKUP}`;
    const { sha256: blob, size } = await request("PUT", "/v1/blobs", Buffer.from(MARKUP));
    const numbers = Array.from({ length: 60 }, (_item, key) => [key, "0"]);
    const state = { ...Object.fromEntries(numbers), [MARKUP]: { blob, size } };
    await submit({ session: name });
    await (await lease())("complete", { state, events: numbered(1, MARKUP) });

    await open(`sessions?namespace=${namespace}&capability=chat`);
    await see("td", "61 keys");
    await screenshot("sessions");
    await page.getByRole("link", { name }).click();
    await seeEvents(MARKUP);

    const keys = page.locator("[data-key=State] td a");
    const firstPage = await keys.allTextContents();
    await page.getByRole("link", { name: "Next page" }).click();
    await page.getByRole("link", { name: MARKUP }).click();
    await see("pre.selected", MARKUP);
    assert.deepEqual([...firstPage, ...(await keys.allTextContents())], Object.keys(state).sort());
    assert.equal(await page.locator("main img").count(), 0);
  });

  await t.test("a worker's token sends a message, and only an operator's deletes", async () => {
    const grant = { name: "desk", role: "worker", namespaces: [namespace] };
    const { token } = await request("POST", "/v1/tokens", grant);
    await page.goto(`${base}#token=${encodeURIComponent(token)}`);
    await see("aside", "worker role");
    await openChat();
    await seeEvents("Welcome.");
    assert.ok(await button("Delete session").isDisabled());

    await button("Send message").click();
    await dialog.getByLabel("Message, as text").fill("bye");
    await page.keyboard.press("Enter");
    const { task } = await worker.lease();
    await see("#toast", task);
    assert.equal((await request("GET", `/v1/tasks/${task}`)).spec.input.text, "bye");

    await page.goto(cluster.dashboard);
    await see("aside", "admin role");
    await openChat();
    await confirm("Delete session", "is deleted");
    await see("h1", "Sessions");
    assert.equal(await page.getByRole("link", { name: "customer-42" }).count(), 0);

    // The turns are gone, and the task that merely has their label stays.
    const labelled = `/v1/tasks?namespace=${namespace}&label=quorate.session=customer-42`;
    const remaining = (await request("GET", labelled)).tasks.map(({ id }) => id);
    assert.deepEqual(remaining, [labelledTask]);
  });
}
