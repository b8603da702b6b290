// The header `Quorate-Leader`, which proxies in front of one node add here.
import assert from "node:assert/strict";

import { cluster, patient, problem, range, scenario } from "./support.js";

/** Two nodes of the client and a stranger. The follower names `state.hint` as the leader. */
async function nodes(proxy) {
  const state = { log: [], hint: "", fault: () => false };
  const node = (name, intercept) =>
    proxy((_request, response) => {
      state.log.push(name);
      return intercept?.(response);
    });
  const follower = await node("follower", (response) => {
    response.setHeader("quorate-leader", state.hint);
  });
  const leader = await node("leader", (response) => state.fault(response));
  const stranger = await node("stranger");
  const url = [follower.url, leader.url];
  const client = cluster.client({ ...patient, url, namespace: "leader" });
  /** Submits a task, and returns the nodes that got a request. */
  const submit = async () => {
    state.log.length = 0;
    await client.submit("nobody");
    return state.log.join();
  };
  return { state, url, client, submit, leader: leader.url, stranger: stranger.url };
}

scenario("submissions follow a hint only to the client's own nodes", async ({ proxy }) => {
  const { state, client, submit, leader, stranger } = await nodes(proxy);
  for (state.hint of [stranger, "http://", `${leader}/other`, `${leader.toUpperCase()}/`]) {
    assert.equal(await submit(), "follower");
  }
  assert.equal(await submit(), "leader");
  await Promise.all(range(3).map(() => client.submit("nobody")));
  await client.submitMany("nobody", range(2));
  await client.queues();
  assert.deepEqual(state.log, [...Array(4).fill("leader"), "follower"]);
});

scenario("a hinted node that fails is ignored for a doubling pause", async ({ proxy }) => {
  const busy = (response) => response.writeHead(429).end(JSON.stringify(problem("busy", 429)));
  let now = performance.now();
  performance.now = () => now;
  try {
    for (const fault of [busy, (response) => response.destroy()]) {
      const { state, submit, leader } = await nodes(proxy);
      state.hint = leader;
      assert.equal(await submit(), "follower");
      for (const pauses of [[5_000, 10_000, 20_000], [5_000]]) {
        state.fault = fault;
        for (const pause of pauses) {
          assert.equal(await submit(), "leader,follower");
          now += pause - 1;
          assert.deepEqual([await submit(), await submit()], ["follower", "follower"]);
          now += 2;
          assert.equal(await submit(), "follower");
        }
        state.fault = () => false;
        assert.equal(await submit(), "leader");
      }
    }
  } finally {
    delete performance.now;
  }
});
