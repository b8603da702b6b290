// What a turn has saved stays, however the turn ends.
import assert from "node:assert/strict";

import { PermanentError } from "quorate";

import { fail, gate, patient, paused, scenario, turns, waiting, wake } from "./support.js";

scenario("a failed turn keeps what it has saved, and nothing else", async ({ client, serve }) => {
  const large = "x".repeat(100_000);
  async function chat(job, message) {
    if (message === "set up") return job.state.set("draft", "old");
    job.state.set("paid", await job.step("pay", () => 50));
    job.state.set("large", large);
    job.state.delete("draft");
    const saved = job.state.save();
    job.state.set("unsaved", true);
    await saved;
    throw new PermanentError("no");
  }
  serve({ chat: turns(chat) });
  const session = client.session("chat", "a");
  await session.send("set up");
  assert.equal((await client.wait(await session.send("pay"), patient)).state, "dead-letter");
  assert.deepEqual(await session.state(), { paid: 50, large });
});

scenario("a replay does not replace a later save with an earlier one", async (context) => {
  const { client, serve, relay } = context;
  const saves = [];
  const { url } = await relay(({ kind, body }) => {
    const names = kind === "Write" ? body.entries.map(({ name }) => name) : [];
    saves.push(...names.filter((name) => name.startsWith("$save/")));
  });
  async function chat(job) {
    for (const stage of ["asked", "paid"]) {
      job.state.set("stage", stage);
      job.state.set(stage, job.attempt);
      await job.state.save();
      await job.step(stage, () => 1);
    }
    await job.waitForSignal("go");
    throw new PermanentError("no");
  }
  const worker = serve({ chat: turns(chat) }, { url });
  const session = client.session("chat", "a");
  const id = await session.send();
  await wake(client, id, "go");
  await client.wait(id, patient);
  await worker.stop();

  // The replay skips the first save, and carries its changes in the second.
  const { seq } = (await client.journal(id)).find(({ name }) => name === "asked");
  assert.deepEqual(saves, ["$save/0/1", `$save/${seq}/1`, `$save/${seq}/1`]);
  assert.deepEqual(await session.state(), { stage: "paid", asked: 2, paid: 2 });
});

scenario("a save in a `catch` block does not record the failure", async ({ client, serve }) => {
  async function chat(job) {
    try {
      return await job.step("model", () => (job.attempt === 1 ? fail(new Error("down")) : "ok"));
    } catch (error) {
      job.state.set("failed", true);
      await job.state.save();
      throw error;
    }
  }
  serve({ chat: turns(chat, { onFailure: "pause" }) });
  const id = await client.session("chat", "a").send("hi", { backoffMs: 1 });
  assert.equal((await client.result(id, patient)).text, "ok");
});

scenario("a new save is no divergence, and leaves `patched` false", async ({ client, serve }) => {
  async function chat(job) {
    let isNew;
    if (job.attempt > 1) {
      job.state.set("seen", true);
      await job.state.save();
      isNew = await job.patched("v2");
    }
    await job.waitForSignal("go");
    return isNew;
  }
  serve({ chat: turns(chat, { onFailure: "pause" }) });
  const id = await client.session("chat", "a").send();
  await waiting(client, id, "go");
  await client.signal(id, "go");
  assert.equal((await client.result(id, patient)).json(), false);
});

scenario("a refused save costs no step its result", async ({ client, serve, relay }) => {
  const started = gate();
  const refused = gate();
  const { url } = await relay(
    ({ text, refuse }) => text.includes("$save/") && (refused.open(50), refuse("invalid", 400)),
  );
  async function chat(job) {
    void job.step("pay", () => (started.open(), refused.opened));
    await started.opened;
    job.state.set("a", 1);
    await job.state.save();
  }
  serve({ chat: turns(chat) }, { url });

  const id = await client.session("chat", "a").send();
  await paused(client, id);
  assert.equal((await client.journal(id)).find(({ name }) => name === "pay").value.text, "50");
});

scenario("a step cannot save", async ({ client, serve }) => {
  const chat = (job) => job.step("step", () => job.state.save().catch(({ message }) => message));
  serve({ chat: turns(chat) });

  const { text } = await client.result(await client.session("chat", "a").send(), patient);
  assert.match(text, /the step "step" changes the state/);
});
