// Runs that continue on changed code: `patched`, divergence and `checkReplay`.
import assert from "node:assert/strict";

import { cluster, halted, patient, range, scenario, statusOf, waiting, wake } from "./support.js";

/** A loop over messages. `sendsMail` stands for the version of its code. */
function inbox(effects, sendsMail) {
  return async (job) => {
    for (let turn = 0; ; turn++) {
      if ((await job.waitForSignal(`message/${turn}`)).text === "stop") return;
      await job.step(`file/${turn}`, () => effects.push(`file ${turn}`));
      if (await sendsMail(job)) await job.step(`mail/${turn}`, () => effects.push(`mail ${turn}`));
    }
  };
}
const never = () => false;
const always = () => true;
const patched = (job) => job.patched("mail");

/** Leaves a run that has handled 20 messages, and no worker. */
async function runOfOldCode(client, serve) {
  const id = await client.submit("inbox");
  for (const turn of range(20)) await client.signal(id, `message/${turn}`);
  const worker = serve({ inbox: inbox([], never) });
  await waiting(client, id, "message/20");
  await worker.stop();
  return id;
}

scenario("with `patched`, a new step sends one mail, not 21", async ({ client, serve }) => {
  const id = await runOfOldCode(client, serve);
  const effects = [];
  serve({ inbox: inbox(effects, patched) });
  await client.signal(id, "message/20");
  await waiting(client, id, "message/21");
  assert.deepEqual(effects, ["file 20", "mail 20"]);

  await client.signal(id, "message/21");
  await wake(client, id, "message/22", "stop");
  await client.result(id, patient);
  assert.deepEqual(effects, ["file 20", "mail 20", "file 21", "mail 21"]);

  const fresh = await client.submit("inbox");
  await wake(client, fresh, "message/0");
  await waiting(client, fresh, "message/1");
  assert.deepEqual(effects.slice(4), ["file 0", "mail 0"]);
});

scenario("`checkReplay` reports the deploy that would send 21 mails", async (context) => {
  const { client, serve, relay, settings } = context;
  const id = await runOfOldCode(client, serve);
  const before = [await client.task(id), await client.journal(id)];
  const kinds = new Set();
  const { url } = await relay(({ kind }) => void kinds.add(kind));
  const check = (handler) =>
    cluster
      .worker({ ...settings, url })
      .task("inbox", handler)
      .checkReplay(patient);

  const effects = [];
  const reason =
    "it would begin `mail/0` in its past, before it asks for the recorded `file/1`; " +
    "guard the change with `job.patched`";
  assert.deepEqual(await check(inbox(effects, always)), [{ id, capability: "inbox", reason }]);
  assert.deepEqual(await check(inbox(effects, patched)), []);
  assert.deepEqual(await check(inbox(effects, never)), []);
  const [broken] = await check((job) => job.json().missing);
  assert.match(broken.reason, /no longer asks for the recorded `file\/0`, and fails: Syntax/);

  // This run is about to go on, so its replay reaches a new step.
  assert.deepEqual([await client.task(id), await client.journal(id)], before);
  await client.signal(id, "message/20");
  assert.deepEqual(await check(inbox(effects, patched)), []);
  assert.deepEqual([effects, [...kinds]], [[], ["ReadJournal"]]);
});

scenario("`checkReplay` gives up on a handler that hangs", async ({ client, serve, settings }) => {
  serve({ pause: (job) => job.waitForSignal("go") });
  await waiting(client, await client.submit("pause"), "go");
  const worker = cluster.worker(settings);
  await assert.rejects(worker.checkReplay(), /no handler/);

  worker.task("pause", () => new Promise(() => {}));
  const [{ reason }] = await worker.checkReplay({ timeoutMs: 1 });
  assert.match(reason, /did not reach the end of the journal within 1ms/);
});

/** Renames a step while its run is suspended, and returns the run's end. */
async function renameStep({ client, serve }, options) {
  const effects = [];
  let name = "charge";
  async function order(job) {
    await job.step(name, () => effects.push(name));
    await job.waitForSignal("go");
    await job.sleep("pause", 1);
  }
  serve({ order: [order, options] });
  const id = await client.submit("order");
  await waiting(client, id, "go");
  name = "bill";
  await client.signal(id, "go");
  return { effects, task: await halted(client, id) };
}
const DIVERGED = /diverged: it began `bill` without asking for the recorded `charge`/;

scenario("without `strict`, a divergence is one warning", async (context) => {
  const { effects, task } = await renameStep(context, { strict: false });
  assert.deepEqual([task.state, effects], ["completed", ["charge", "bill"]]);
  assert.equal(context.warnings.filter((warning) => /diverged/.test(warning)).length, 1);
  assert.match(context.warnings.join("\n"), DIVERGED);
  // `quorate task why` and the dashboard show this note.
  const note = (await context.client.journal(task.id)).find(({ name }) => name === "$diverged");
  assert.match(JSON.parse(note.value.text), DIVERGED);
});

scenario("a divergence stops a handler before the new step", async (context) => {
  const { effects, task } = await renameStep(context, {});
  assert.deepEqual([statusOf(task), effects], ["paused", ["charge"]]);
  assert.match(task.error, DIVERGED);
});

scenario("a late step does not change a `patched` answer", async ({ client, serve, skipTime }) => {
  const effects = [];
  const sync = () => assert.ok(effects.includes("deploy"));
  async function charge(job) {
    await job.step("quote", () => 1);
    const isNew = effects.includes("deploy") && (await job.patched("v2"));
    await job.step(isNew ? "new" : "old", () => effects.push("charge"));
    await job.waitForSignal("go");
  }
  serve({
    async order(job) {
      const synced = job.step("sync", sync, { retries: 5, backoffMs: 600_000 });
      await Promise.all([synced, charge(job)]);
    },
  });
  const id = await client.submit("order");
  await waiting(client, id, "go");
  effects.push("deploy");
  await skipTime(600_000);
  await client.signal(id, "go");
  await client.result(id, patient);
  assert.deepEqual(effects, ["charge", "deploy"]);
});
