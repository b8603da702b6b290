// The dashboard's scenarios for requests that fail or hang, and for the loss of a node.

import assert from "node:assert/strict";

import { screenshot } from "./layout.mjs";

const DIAGNOSIS = "**/v1/cluster/diagnosis";
const NO_ANSWER = "The node does not answer";
// No lease expires while the browser is busy.
const timeouts = { heartbeat_ms: 3_600_000 };

export async function failingRequests(t, { cluster, page, open, see, button }) {
  const { request } = cluster;
  const namespace = "outage";
  const worker = await cluster.worker({ name: "clerk", namespace, capabilities: ["approve"] });
  const dialog = page.getByRole("dialog");
  const green = page.locator(".heading .badge.good");

  await page.goto(cluster.dashboard);
  await see("h1", "Overview");

  /** Runs a scenario from another page than its own, and then removes its faults. */
  const test = (name, scenario) =>
    t.test(name, async () => {
      await open("keys");
      await see("h1", "Keys");
      await scenario().finally(() => page.unrouteAll({ behavior: "ignoreErrors" }));
    });

  /** Submits a task that waits for the signal `approval`, and opens its page. */
  async function openWaitingTask(fields) {
    const task = { namespace, capabilities: ["approve"], timeouts, ...fields };
    const { id } = await request("POST", "/v1/tasks", task);
    await request("POST", `/v1/tasks/${id}/journal`, {
      token: (await worker.lease()).token,
      entries: [{ name: "approval", signal: true }],
      suspend: { on: ["approval"] },
    });
    await open(`tasks/${id}?namespace=${namespace}`);
    await see("h1", id);
    return id;
  }

  await test("a diagnosis that fails is reported, and nothing is green", async () => {
    const json = { detail: "too many requests" };
    await page.route(DIAGNOSIS, (route) => route.fulfill({ status: 429, json }));
    await open("overview");
    await see("[role=alert]", /The diagnosis failed.*Too many requests/);
    assert.equal(await green.count(), 0);
    await screenshot(page, "diagnosis-failed");
  });

  await test("requests that hang are reported, and the page recovers", async () => {
    await page.route(DIAGNOSIS, () => {});
    await open("overview");
    await see("h1", "Overview");
    assert.equal(await green.count(), 0);

    let recover;
    const recovered = new Promise((resolve) => (recover = resolve));
    await page.route("**/v1/members", (route) => recovered.then(() => route.fallback()));
    await see(".alerts", new RegExp(`${NO_ANSWER}.*The contents below are from`));

    recover();
    await page.locator(".outdated").waitFor({ state: "detached" });
    await see("[role=alert]", new RegExp(`The diagnosis failed.*${NO_ANSWER}`));
  });

  await test("a signal that nothing awaits is no success", async () => {
    const id = await openWaitingTask();
    await button("Send signal").click();
    await dialog.getByLabel("Name").fill("aproval");
    await page.keyboard.press("Enter");
    await see("#toast .warn", 'Nothing awaits the signal "aproval"');
    assert.deepEqual((await request("GET", `/v1/tasks/${id}`)).waiting.on, ["approval"]);
  });

  await test("a signal's value outlasts a failure of the network", async () => {
    const id = await openWaitingTask();
    await page.route("**/signals/*", (route) => route.abort(), { times: 1 });
    await button("Send signal").click();
    await dialog.getByLabel("Value").fill("up to 30 euros");
    await page.keyboard.press("Enter");
    await see("dialog [role=alert]", NO_ANSWER);
    assert.equal(await dialog.getByLabel("Value").inputValue(), "up to 30 euros");
    await screenshot(page, "signal-failed");

    await button("Send signal", dialog).click();
    await see("#toast .good", `Task ${id} has the signal.`);
    const { entries } = await request("GET", `/v1/tasks/${id}/journal`);
    assert.equal(entries.find(({ name }) => name === "approval").value.text, "up to 30 euros");
  });

  await test("a message whose answer was lost is sent only once", async () => {
    const path = `/v1/sessions/chat/lossy?namespace=${namespace}`;
    await request("POST", "/v1/tasks", { namespace, capabilities: ["chat"], session: "lossy" });
    const loseAnswer = async (route) => {
      await route.fetch();
      await route.abort();
    };
    await page.route("**/turns?*", loseAnswer, { times: 1 });

    await open(`sessions/chat/lossy?namespace=${namespace}`);
    await button("Send message").click();
    await dialog.getByLabel("Message, as text").fill("refund");
    await page.keyboard.press("Enter");
    await see("dialog [role=alert]", "may have been made");
    await button("Send message", dialog).click();
    await see("#toast .good", "The message is turn");
    assert.equal((await request("GET", path)).open_turns, 2);
  });
}

/** Ends with the cluster stopped. */
export async function lostNodes(t, { cluster, page, open, see }) {
  await t.test("a node that is killed is shown as unreachable", async () => {
    const node = await cluster.joinWorkerNode("doomed");
    await open("nodes");
    const row = page.getByRole("row", { name: /^doomed/ });
    await row.getByText("alive").waitFor();

    node.kill("SIGKILL");
    await open("overview");
    await see(".heading .badge.bad", /\d of 5 nodes unreachable/);
    await screenshot(page, "lost-node");
    await open("nodes");
    await row.getByText(/suspect|down/).waitFor();
  });

  await t.test("the loss of the page's own node dates the page's contents", async () => {
    await open("overview");
    await see("h1", "Overview");
    await cluster.stop();
    await see(".alerts", new RegExp(`${NO_ANSWER}.*The contents below are from`));
    await see(".outdated h1", "Overview");
    await screenshot(page, "lost-own-node");
  });
}
