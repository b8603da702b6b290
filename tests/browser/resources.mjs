// The dashboard's scenarios for quotas, schedules, deployments and keys. They use a namespace of
// their own, so that a link or a write that loses the namespace fails them.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";

const MARKUP = "<img src=x onerror=alert(4)>";
const COMPONENT = new URL("../fixtures/v1/plugins/agent.wasm", import.meta.url);
const SCOPE = "?namespace=shop";

export async function resources(t, { cluster, page, base, open, see, button }) {
  const request = (method, path, body) => cluster.request(method, path + SCOPE, body);
  const row = (name) => page.locator(`tbody tr[data-key="${name}"]`);
  const cell = (key, name) => row(key).getByRole("cell", { name, exact: true }).waitFor();
  const follow = (name) => page.getByRole("main").getByRole("link", { name, exact: true }).click();

  async function confirm(name, within) {
    await button(name, within).click();
    await button(name, page.getByRole("dialog")).click();
  }

  async function screenshot(name) {
    if (process.env.SCREENSHOTS)
      await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`) });
  }

  async function signInAs(name, role, namespaces) {
    const { token } = await cluster.request("POST", "/v1/tokens", { name, role, namespaces });
    await page.goto(`${base}#token=${encodeURIComponent(token)}`);
    await see("aside footer", name);
  }

  await t.test("an empty namespace names the command that fills each page", async () => {
    await page.goto(cluster.dashboard);
    await see("h1", "Overview");
    for (const name of ["quotas", "schedules", "deployments", "keys"]) {
      await open(name + SCOPE);
      await see(".empty", `This namespace has no ${name}.`);
    }
  });

  await t.test("quotas show their limits and usage, and one is removed", async () => {
    await request("PUT", "/v1/quotas/openai", { queue: MARKUP, rate: "20/s", burst: 5 });
    await request("PUT", "/v1/quotas/tenants", { key: "tenant/*", waiting: 4, ordered: true });
    await request("PUT", "/v1/quotas/team", { waiting: 1000 });
    const task = { capabilities: ["absent"], fairness_key: "tenant/acme" };
    const { id } = await request("POST", "/v1/tasks", task);
    await open(`quotas${SCOPE}`);
    await cell("openai", `Queue ${MARKUP}`);
    await row("openai").getByText("rate 20/s").waitFor();
    await cell("tenants", "Each key tenant/*");
    await cell("tenants", "1");
    await cell("team", "1 / 1,000");
    await screenshot("quotas");
    await confirm("Remove", row("openai"));
    await row("openai").waitFor({ state: "detached" });

    await open(`tasks/${id}${SCOPE}`);
    await see("dt:text-is('Fairness key') + dd", "tenant/acme");
    await screenshot("fairness-key");
    await request("POST", `/v1/tasks/${id}/cancel`);
  });

  await t.test("a quota covers each key within a queue", async () => {
    await request("PUT", "/v1/quotas/accounts", { queue: "api", key: "account/*", running: 2 });
    await open(`quotas${SCOPE}`);
    await cell("accounts", "Each key account/* in queue api");
    await request("DELETE", "/v1/quotas/accounts");
  });

  await t.test("a quota shows each cap with its usage", async () => {
    const tag = (text) => row("caps").getByText(text, { exact: true }).waitFor();
    const stored = { keys: 1000, key_bytes: 4096, swarms: 5 };
    await request("PUT", "/v1/quotas/caps", { running: 8, stored });
    await request("PUT", "/v1/kv/capped", Buffer.from("1"));
    await open(`quotas${SCOPE}`);
    await tag("running 8");
    await tag("keys 1 / 1,000");
    await tag("key bytes 7 / 4,096");
    await tag("swarms 0 / 5");
    assert.equal(await row("caps").locator(".tag").count(), 4);
    await screenshot("caps");
    await request("DELETE", "/v1/quotas/caps");
    await request("DELETE", "/v1/kv/capped");
  });

  await t.test("a schedule is paused and resumed, and links to its tasks", async () => {
    const add = (name, cron, more) =>
      request("POST", "/v1/schedules", { name, cron, task: { capabilities: ["absent"] }, ...more });
    await add("report", "30 2 * * MON-FRI", { time_zone: "Europe/Berlin", paused: true });
    // The first task never finishes, so it remains the last one.
    await add("ping", "@every 1s", { overlap: "skip" });
    await open(`schedules${SCOPE}`);
    await cell("report", "allow");
    await cell("ping", "skip");
    const firing = row("ping").locator("a:has(time)");
    await firing.waitFor();
    await screenshot("schedules");
    await confirm("Pause", row("ping"));
    await cell("ping", "paused");
    await button("Resume", row("report")).click();
    await cell("report", "active");
    const { last_task } = await request("GET", "/v1/schedules/ping");
    await firing.click();
    await see("h1", last_task);
    await page.goBack();
    await follow("ping");
    await see("td", last_task);
    assert.equal(await page.locator("tbody tr").count(), 1);
  });

  await t.test("a deployment shows its replicas, or why it waits", async () => {
    const { sha256: digest } = await cluster.request("PUT", "/v1/blobs", readFileSync(COMPONENT));
    await request("PUT", "/v1/deployments/crier", { digest, replicas: 2 });
    await request("PUT", "/v1/deployments/render", { digest, on: { gpu: "yes" } });
    await open(`deployments${SCOPE}`);
    await cell("crier", "2 / 2");
    await cell("render", "waiting");
    await screenshot("deployments");
    await follow("render");
    await see(".notice", /Why it waits: .*gpu/);
    await screenshot("deployment-waiting");
    await follow("Deployments");
    await follow("crier");
    await cell("crier.1", "node-1");
    await screenshot("deployment");
    await follow("crier.1");
    await see("h1", "crier.1");
    await follow("crier");
    await cell("crier.1", "running");
  });

  await t.test("keys are browsed by prefix and by page, and a value is shown", async () => {
    const put = (key, value) => request("PUT", `/v1/kv/${encodeURIComponent(key)}`, value);
    // A browser removes the dots from a path unless the slashes are escaped.
    const odd = "app/../50% + more?";
    await put(odd, Buffer.from(`${MARKUP}${" padding".repeat(100)} end`));
    await put("app/binary", Buffer.from([0xff, 0]));
    await Promise.all(Array.from({ length: 51 }, (_, n) => put(`user/${100 + n}`, { n })));
    await open(`keys${SCOPE}`);
    await cell("app/binary", "base64: /wA=");
    await see("td", MARKUP);
    await screenshot("keys");
    await page.getByLabel("Prefix").fill("user/");
    await page.keyboard.press("Enter");
    await row("app/binary").waitFor({ state: "detached" });
    await follow("Next page");
    await cell("user/150", '{"n":50}');
    assert.equal(await page.locator("tbody tr").count(), 1);
    await open(`keys${SCOPE}`);
    await follow(odd);
    await see("pre", /^<img .* end$/);
    await screenshot("key");
    await follow("app/");
    await row("app/binary").waitFor();
    assert.equal(await page.locator("tbody tr").count(), 2);
  });

  await t.test("quotas and schedules respect the token's role and namespaces", async () => {
    await signInAs("shop-viewer", "viewer", ["shop"]);
    await open("schedules");
    assert.ok(await button("Resume", row("ping")).isDisabled());
    await open("quotas");
    assert.ok(await button("Remove", row("tenants")).isDisabled());

    await signInAs("shop-operator", "operator", ["shop"]);
    await open("quotas");
    assert.ok(await button("Remove", row("team")).isDisabled());
    await confirm("Remove", row("tenants"));
    await row("tenants").waitFor({ state: "detached" });
  });
}
