// Behaviour that programs rely on beyond the names and types.
import assert from "node:assert/strict";

import { PermanentError } from "quorate";

import { patient, scenario } from "./support.js";

async function run(client, capability, input) {
  return client.wait(await client.submit(capability, input, { attempts: 1 }), patient);
}

scenario("a PermanentError's message is the whole text", async ({ client, serve, warnings }) => {
  function reject(job) {
    throw new PermanentError(job.text, { cause: new Error("a cause") });
  }
  serve({ reject, misuse: (job) => job.step("a", () => 1, { retry: 1 }) });

  for (const indent of [0, 2]) {
    const message = JSON.stringify({ field: "age" }, null, indent);
    assert.equal((await run(client, "reject", message)).error, `PermanentError: ${message}`);
    const refusal = await client.call("reject", message, patient).catch((error) => error);
    assert.ok(refusal.message.includes(`PermanentError: ${message}`), refusal.message);
  }
  assert.match(warnings[0], /\n {4}at .*reject /);
  assert.match((await run(client, "misuse")).error, /\n {4}at .*misuse /);
});
