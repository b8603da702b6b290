// A step that fails while the handler awaits others must cost no other step its result.
import assert from "node:assert/strict";

import { PermanentError, StepFailedError } from "quorate";

import { fail, patient, scenario, until, wake } from "./support.js";

scenario("a step that fails before it is awaited costs one charge", async ({ client, start }) => {
  const worker = start("unawaited-worker.js");
  const forms = ["step", "job.all", "job.first", "then", "Promise.all", "async", "callback"];

  async function check(capability, form) {
    const id = await client.submit(capability, form, { backoffMs: 1 });
    await client.result(id, patient);
    await until(() => worker.log.includes(`${id} end`));

    const lines = worker.log.split("\n").filter((line) => line.startsWith(id));
    const effects = lines.map((line) => line.split(" ")[1]).sort();
    const expected = ["charge", "end", "flaky", "flaky", "mail"];
    assert.deepEqual(effects, expected, `${capability} ${form}: ${effects}`);
  }
  await Promise.all(forms.flatMap((form) => [check("fail", form), check("pause", form)]));
});

scenario("a failure that is caught late is recorded", async ({ client, serve }) => {
  const effects = [];
  serve({
    async order(job) {
      const early = job.step("flaky", () => (effects.push("flaky"), fail(new Error("down"))));
      await job.step("charge", () => effects.push("charge"));
      await job.step("mail", () => effects.push("mail"));
      const error = await early.catch((error) => error);
      await job.waitForSignal("go");
      return error instanceof StepFailedError;
    },
  });
  const id = await client.submit("order");
  await wake(client, id, "go");
  assert.equal((await client.result(id, patient)).json(), true);
  assert.deepEqual(effects, ["flaky", "charge", "mail"]);
  assert.equal((await client.task(id)).attempts, 2);
});

scenario("a failure that is never awaited still fails the attempt", async ({ client, serve }) => {
  let tries = 0;
  serve({
    async order(job) {
      void job.step("flaky", () => (tries++, fail(new PermanentError("declined"))));
      await job.waitForSignal("go");
    },
  });
  const id = await client.submit("order");
  await wake(client, id, "go");
  const task = await client.wait(id, patient);
  assert.deepEqual([task.state, tries], ["dead-letter", 1]);
  assert.match(task.error, /the step "flaky" failed: PermanentError: declined/);
});

scenario("a failure in a list that suspends is tried again", async ({ client, serve }) => {
  let tries = 0;
  const flaky = () => (++tries === 1 ? fail(new Error("down")) : "ok");
  async function order(job) {
    const [result] = await job.all([job.step("flaky", flaky), job.waitForSignal("go")]);
    return result;
  }
  serve({ order }, { onFailure: "pause" });
  const id = await client.submit("order");
  await wake(client, id, "go");
  assert.deepEqual([(await client.result(id, patient)).text, tries], ["ok", 2]);
});
