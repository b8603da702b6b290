// The dashboard's scenarios for the traffic of /v1/http. No earlier scenario sends any.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { join } from "node:path";

import { until } from "./cluster.mjs";

const CARD = '[data-key="HTTP traffic"]';
const HOSTILE = '<img src=x onerror=alert(1)>",status="500"} 9 \\n';

/** Starts a server that answers a request for `/404` with 404, and so on. */
async function startServer() {
  const server = createServer((request, response) => {
    response.writeHead(Number(request.url.slice(1))).end("body");
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return server;
}

/** Returns the metrics of a node that has seen `rounds` equal batches of requests. */
function metricsAfter(rounds) {
  const labels = (server) => `namespace="lab",capability="llm",server=${JSON.stringify(server)}`;
  const responses = (server, status, count) =>
    `quorate_routed_responses_total{${labels(server)},status="${status}"} ${count * rounds}`;
  const bucket = (bound, count) =>
    `quorate_routed_first_byte_seconds_bucket{${labels("gpu-1")},le="${bound}"} ${count * rounds}`;

  return [
    responses("gpu-1", "2xx", 20),
    responses("gpu-1", "429", 15),
    responses("gpu-1", "none", 5),
    responses(HOSTILE, "503", 1),
    bucket("0.1", 0),
    bucket("0.2", 10),
    bucket("0.4", 20),
    bucket("+Inf", 20),
    `quorate_routed_rejections_total{namespace="lab",capability="llm",status="404"} ${rounds}`,
  ].join("\n");
}

export async function traffic(t, { cluster, page, base, open, see }) {
  const row = (text) => page.locator(`${CARD} tbody tr`, { hasText: text });
  const cells = (text) => row(text).locator("td").allTextContents();

  await t.test("HTTP traffic is hidden until there is some, and then listed", async (t) => {
    await page.goto(cluster.dashboard);
    await see("h1", "Overview");
    await open("policies");
    await see("h2", "Slots");
    assert.equal(await page.locator(CARD).count(), 0);

    const server = await startServer();
    t.after(() => server.close());
    const url = `http://127.0.0.1:${server.address().port}`;
    cluster.proxy(url, "--capability", "site", "--name", "origin");

    await until("both statuses and a latency", async () => {
      await cluster.passThrough("site/200");
      await cluster.passThrough("site/404");
      return row(/^defaultsiteorigin[\d.]+2xx: [\d.]+%404: [\d.]+%\d/).isVisible();
    });
  });

  await t.test("HTTP traffic has shares, quantiles and rejections, and names as text", async () => {
    const isNodeMetrics = (url) => url.pathname === "/metrics" && !url.search;
    let rounds = 0;
    await open("nodes");
    await see("h1", "Nodes");
    await page.route(isNodeMetrics, (route) => route.fulfill({ body: metricsAfter(++rounds) }));
    await open("policies");
    await see(CARD, "through this node only, in the last");

    const shares = "2xx: 50%429: 37.5%no response: 12.5%";
    assert.deepEqual((await cells("gpu-1")).slice(4), [shares, "200 ms", "380 ms"]);
    assert.deepEqual((await cells("rejected by the policy")).slice(4), ["404: 100%", "–", "–"]);

    const [, , name, , statuses] = await cells("onerror");
    assert.deepEqual([name, statuses], [HOSTILE, "503: 100%"]);
    assert.equal(await page.locator("main img").count(), 0);

    if (process.env.SCREENSHOTS)
      await page.screenshot({ path: join(process.env.SCREENSHOTS, "traffic.png"), fullPage: true });
    await page.unroute(isNodeMetrics);
  });

  await t.test("a namespace's token sees no HTTP traffic", async () => {
    const limited = { name: "onlooker", role: "viewer", namespaces: ["default"] };
    const { token } = await cluster.request("POST", "/v1/tokens", limited);
    await page.goto(`${base}#token=${encodeURIComponent(token)}`);
    await see("aside footer", "onlooker");
    await open("policies");
    await see("h1", "Policies");
    assert.equal(await page.locator(CARD).count(), 0);
  });
}
