// Journals travel with leases, and a write that is repeated repeats no step.
import assert from "node:assert/strict";

import { patient, scenario, wake } from "./support.js";

const LASTING = { heartbeatTimeoutMs: patient.timeoutMs };

scenario("a write whose answer is lost repeats no step", async ({ client, relay, serve }) => {
  let answers = 0;
  const { url, cut } = await relay(undefined, (frame) => {
    const isLost = frame.a?.[1].Ok?.Written !== undefined && ++answers === 1;
    if (isLost) cut();
    return isLost;
  });

  let charges = 0;
  serve({ order: (job) => job.step("charge", () => ++charges) }, { url });
  assert.equal((await client.run("order", "", LASTING)).json(), 1);
  assert.deepEqual([charges, answers], [1, 2]);
});

scenario("a wake-up with a short journal reads nothing", async ({ client, relay, serve }) => {
  let reads = 0;
  const { url } = await relay(({ kind }) => void (kind === "ReadJournal" && reads++));
  let charges = 0;
  async function order(job) {
    const charge = await job.step("charge", () => ++charges);
    return [charge, (await job.waitForSignal("approval")).text];
  }

  serve({ order }, { url });
  const id = await client.submit("order", "", LASTING);
  await wake(client, id, "approval", "yes");
  assert.deepEqual((await client.result(id, patient)).json(), [1, "yes"]);
  assert.equal(reads, 0);
});
