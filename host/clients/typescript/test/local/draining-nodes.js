// The header `Quorate-Draining`, which proxies in front of one node add here.
import assert from "node:assert/strict";
import { mock } from "node:test";

import { cluster, range, scenario, until } from "./support.js";

/** Nodes that are `up`, `draining` or `down`. All name `a` as the leader. */
async function nodes({ proxy, settings }, states) {
  const log = [];
  const url = [];
  for (const name of Object.keys(states)) {
    const node = await proxy((request, response) => {
      if (request.url !== "/readyz") log.push(name);
      response.setHeader("quorate-leader", url[0]);
      if (states[name] === "draining") response.setHeader("quorate-draining", "1");
      return states[name] === "down" && response.destroy();
    });
    url.push(node.url);
  }

  const client = cluster.client({ ...settings, url });
  /** Sends requests one after another, and returns the nodes that got them. */
  async function route(count, request = () => client.queues()) {
    for (const n of range(count)) await request(n);
    return log.splice(0).join("");
  }
  return { url, log, client, route };
}

scenario("a client leaves a draining node, even if that is the leader", async (context) => {
  const states = { a: "up", b: "up" };
  const { client, route } = await nodes(context, states);
  const submit = () => client.submit("nobody");
  assert.equal(await route(2, submit), "aa");

  const now = performance.now();
  const clock = mock.method(performance, "now", () => now);
  try {
    states.a = "draining";
    assert.equal(await route(4, submit), "abbb");
  } finally {
    clock.mock.restore();
  }
});

scenario("a client stays at a draining node until another is usable", async (context) => {
  const states = { a: "draining", b: "down" };
  const { route } = await nodes(context, states);
  assert.equal(await route(5), "abaaaa");

  states.b = "up";
  await until(async () => (await route(1)) === "b");
  states.b = "draining";
  assert.equal(await route(4), "bbbb");
});
