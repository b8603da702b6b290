// The responses of current and later nodes, which a proxy stands in for.
import assert from "node:assert/strict";

import { all, problem, scenario } from "./support.js";

const TASK = "t0000000000000001";

scenario("an error's code is the problem's, or else its kind", async ({ proxy }) => {
  const versions = new Set();
  let sent;
  const { client } = await proxy(({ url, headers }, response) => {
    versions.add(headers["quorate-api-version"]);
    if (url === "/v1/tasks:wait") return response.end(`event: problem\ndata: ${sent}\n\n`);
    if (url.startsWith("/v1/tasks?")) return response.end(`{"tasks": [{"problem": ${sent}}]}`);
    return response.writeHead(409).end(sent);
  });

  for (const code of ["condition-failed", undefined]) {
    sent = JSON.stringify({ ...problem("conflict", 409), code });
    const expected = { kind: "conflict", code: code ?? "conflict" };
    await assert.rejects(client.task(TASK), expected);
    await assert.rejects(client.wait(TASK), expected);
    await assert.rejects(client.submitMany("a", [1]), expected);
  }
  assert.deepEqual([...versions], ["2"]);
});

scenario("`waiting` is sent only if it is given", async ({ proxy }) => {
  const sent = [];
  const { client } = await proxy(({ url }, response) => {
    sent.push(new URLSearchParams(url.split("?")[1]).get("waiting"));
    return response.end('{"tasks": []}');
  });

  for (const waiting of [true, false, undefined]) await all(client.tasks({ waiting }));
  assert.deepEqual(sent, ["true", "false", null]);
  await assert.rejects(all(client.tasks({ waiting: "no" })), /`waiting` must be/);
});

scenario("a job has its task's fairness key", async ({ client, serve }) => {
  serve({ work: (job) => job.fairnessKey });
  assert.equal((await client.run("work", "", { fairnessKey: "tenant" })).text, "tenant");
});

scenario("a quota with a field of a later release can be set again", async ({ proxy }) => {
  const quota = { running: 1, later: 2 };
  const written = [];
  const { client } = await proxy(({ method }, response, body) => {
    if (method === "GET") {
      return response.end(JSON.stringify({ name: "a", quota, usage: { running: 0 } }));
    }
    written.push(JSON.parse(body));
    return response.writeHead(204).end();
  });

  await assert.rejects(client.setQuota("a", quota), /no option `later`/);
  await client.setQuota("a", { ...(await client.quota("a")).quota, running: 3 });
  assert.deepEqual(written, [{ running: 3, later: 2 }]);
});
