// The dashboard's scenarios for scoped policies, and for agents' labels and metrics. They follow
// the rollout that leaves `round-robin` in the cluster's slot.

import assert from "node:assert/strict";
import { join } from "node:path";

import { until } from "./cluster.mjs";

const HOUR_MS = 3_600_000;
const LLM = "balancer/capability=llm";
const LAB = "balancer/namespace=lab";
const LAB_EMBED = "balancer/namespace=lab/capability=embed";

export async function routing(t, { cluster, page, base, open, see, confirm }) {
  const { request } = cluster;
  const slotPath = (slot) => `/v1/policies/${encodeURIComponent(slot)}`;
  const row = (key) => `tbody tr[data-key="${key}"]`;

  async function apply(slot, builtin) {
    const { epoch } = await request("POST", slotPath(slot), {
      builtin,
      plan: { soak_ms: HOUR_MS },
    });
    await request("POST", `${slotPath(slot)}/keep?epoch=${epoch}`);
  }

  async function screenshot(name) {
    if (process.env.SCREENSHOTS)
      await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`), fullPage: true });
  }

  const worker = await cluster.worker({
    namespace: "lab",
    name: "gpu-1",
    capabilities: ["llm", "embed", "rank"],
    labels: { zone: "a" },
    weight: 3,
  });

  await t.test("slots are listed by precedence, with what they inherit", async () => {
    await apply(LAB, "least-used");
    await apply(LLM, "least-connections");
    const plan = { stages: [{ share_ppm: 250_000, span_ms: HOUR_MS }], soak_ms: HOUR_MS };
    await request("POST", slotPath(LAB_EMBED), { builtin: "weighted", plan });

    await page.goto(cluster.dashboard);
    await see("h1", "Overview");
    await open("policies");
    await see(row(LAB_EMBED), /inherited least-used from namespace lab.*weighted canary 25%/);
    const rows = page.locator("[data-key=Slots] tbody tr");
    const order = await rows.evaluateAll((all) => all.map((one) => one.dataset.key));
    assert.deepEqual(order, [LAB_EMBED, LLM, LAB, "balancer"]);

    await page.getByRole("link", { name: "capability embed in namespace lab" }).click();
    await see("th", "New: weighted");
    await see("th", "Active: inherited");
    await screenshot("slots");
  });

  await t.test(
    "an agent has its labels, metrics and the policies of its capabilities",
    async () => {
      await open("agents?namespace=lab");
      await see("td", "zone=a");
      await page.getByRole("link", { name: "gpu-1" }).click();
      await see("dl", /Labels\s*zone=a\s*Weight\s*3/);
      await see(row("llm"), /least-connections from capability llm.*standard from the cluster/);
      await see(row("embed"), /least-used from namespace lab.*weighted canary 25%/);
      assert.doesNotMatch(await page.locator(row("rank")).innerText(), /canary/);

      const metrics = { queue: 0, tiny: 0.00001, broken: null };
      const { id, incarnation } = worker;
      await until("fresh metrics", async () => {
        await request("POST", `/v1/agents/${id}/metrics`, { incarnation, metrics });
        return page.locator(`${row("queue")} td`, { hasText: /^0$/ }).isVisible();
      });
      await see(row("tiny"), "0.00001");
      await see(row("broken"), "not finite");
      await screenshot("agent");
    },
  );

  await t.test("the throughput chart counts the calls of a scoped balancer", async () => {
    await apply("balancer/capability=echo", "least-used");
    await open("overview");
    await until("calls in the chart", async () => {
      await cluster.call("echo");
      return page.getByRole("img", { name: /^Throughput: .*Calls [\d.]*[1-9]/ }).isVisible();
    });
  });

  await t.test("a namespace's token sees and changes only its own slots", async () => {
    const limited = { name: "lab", role: "operator", namespaces: ["lab"] };
    const { token } = await request("POST", "/v1/tokens", limited);
    await page.goto(`${base}#token=${encodeURIComponent(token)}`);
    await see("aside footer", "lab");
    await open(`policies?slot=${encodeURIComponent(LAB_EMBED)}`);
    await see("th", "New: weighted");
    assert.equal(await page.locator("[data-key=Slots] tbody tr").count(), 2);

    await confirm("Promote", "Promoted weighted.");
    await see("th", "Previous: inherited");
    await confirm("Roll back", "Rolled back weighted.");
    await see(row(LAB_EMBED), /inherited least-used.*rolled back/);
    await screenshot("slots-limited");
    await confirm("Remove", `Removed ${LAB_EMBED}.`);
    await page.locator(row(LAB_EMBED)).waitFor({ state: "detached" });
  });

  await t.test("metrics that are no longer reported are marked as stale", async () => {
    await open(`agents/a${worker.id}`);
    await see(row("queue"), "stale was 0");
    await see(row("llm"), /unless the capability has a policy.*this token cannot read/);
    await screenshot("agent-stale");
  });
}
