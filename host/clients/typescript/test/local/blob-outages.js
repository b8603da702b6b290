// Workflows whose journals refer to a blob that no reachable server has.
import assert from "node:assert/strict";

import { patient, problem, scenario, until, waiting } from "./support.js";

const LARGE = "x".repeat(70_000);

scenario("an unavailable value defers its task", async ({ client, serve, proxy }) => {
  let [isDown, refusals, charges] = [false, 0, 0];
  const { url } = await proxy((request, response) => {
    if (!(isDown && request.method === "GET" && request.url.startsWith("/v1/blobs/"))) return false;
    refusals++;
    response.writeHead(503, { "content-type": "application/problem+json" });
    return response.end(JSON.stringify(problem("unavailable", 503)));
  });
  const charge = async () => (charges++, await until(() => refusals >= 2), "charged");
  const handlers = {
    copy: (job) => job.text,
    async order(job) {
      const child = job.spawn("child", "copy", LARGE);
      await job.waitForSignal("go");
      const result = job.first([child]).catch(() => ({ text: "caught" }));
      const [, { text }] = await Promise.all([job.step("charge", charge), result]);
      return text.length;
    },
  };
  serve(handlers, { url, concurrency: 1 });
  const id = await client.submit("order", undefined, { attempts: 1 });
  await waiting(client, id, "go");
  // The child must not need its input during the outage.
  await client.wait((await client.journal(id)).find(({ name }) => name === "child").task, patient);

  isDown = true;
  await client.signal(id, "go");
  await until(async () => (await client.task(id)).state === "retrying");
  const small = await client.submit("copy", "a free slot");
  assert.equal((await client.result(small, patient)).text, "a free slot");

  isDown = false;
  assert.equal((await client.result(id, patient)).json(), LARGE.length);
  assert.deepEqual([charges, (await client.task(id)).failures], [1, 0]);
});
