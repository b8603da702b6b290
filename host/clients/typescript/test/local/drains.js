// A draining worker hands its workflows over between steps, and loses no call.
import assert from "node:assert/strict";

import { all, fail, gate, range, scenario, until } from "./support.js";

const DRAIN = { drainTimeoutMs: 120_000 };

/** Starts a run that sends 30 mails, and holds the third at the worker `old`. */
async function mailing({ client, serve }, options) {
  const sent = [];
  const cleanups = [];
  const third = gate();
  const handlers = (worker) => ({
    async mail(job) {
      try {
        for (const n of range(30)) {
          job.emit(n);
          await job.step(`mail/${n}`, () => sent.push(worker) === 3 && third.opened);
        }
      } finally {
        cleanups.push(worker);
      }
    },
  });
  const old = serve(handlers("old"), { ...DRAIN, ...options });
  const id = await client.submit("mail", "", { attempts: 1 });
  await until(() => sent.length === 3);

  async function deploy(options) {
    const { name } = serve(handlers("new"), options);
    await until(async () => (await client.agents()).some(({ spec }) => spec.name === name));
  }
  async function drain() {
    const stopped = old.stop();
    third.open();
    await stopped;
  }
  async function outcome() {
    await client.result(id);
    const events = await all(client.events(id));
    const emitted = events.filter(({ kind }) => kind === "data").map((event) => event.json());
    assert.deepEqual(emitted, range(30));
    return { mails: sent.length, old: sent.lastIndexOf("old") + 1, cleanups };
  }
  return { deploy, drain, outcome };
}

scenario("a successor takes a workflow over after the running step", async (context) => {
  const { deploy, drain, outcome } = await mailing(context);
  await deploy({ queues: ["default"] });
  await drain();
  assert.deepEqual(await outcome(), { mails: 30, old: 3, cleanups: ["new"] });
});

scenario("a worker of another queue is no successor", async (context) => {
  const { deploy, drain, outcome } = await mailing(context);
  await deploy({ queues: ["other"] });
  await drain();
  assert.deepEqual(await outcome(), { mails: 30, old: 30, cleanups: ["old"] });
});

scenario("a worker that cannot list agents finishes a short run", async (context) => {
  const { url } = await context.relay(
    ({ kind, refuse }) => kind === "FindSuccessor" && refuse("forbidden", 403),
  );
  const { drain, outcome } = await mailing(context, { url });
  await drain();
  assert.deepEqual(await outcome(), { mails: 30, old: 30, cleanups: ["old"] });
});

scenario("a handover keeps a caught failure, and moves a step's next try", async (context) => {
  const { client, serve } = context;
  const ran = [];
  const held = gate();
  const handlers = (worker) => ({
    async order(job) {
      const step = (name, options) => {
        const body = async () => {
          ran.push(`${name} at ${worker}`);
          await held.opened;
          return worker === "new" || fail(new Error("declined"));
        };
        return job.step(name, body, options);
      };
      const paid = step("card").catch(() => step("invoice"));
      await Promise.all([paid, step("ship", { retries: 1, backoffMs: 0 })]);
    },
  });
  const old = serve(handlers("old"), DRAIN);
  const id = await client.submit("order", "", { attempts: 1 });
  await until(() => ran.length === 2);
  serve(handlers("new"));
  await until(async () => (await client.agents()).length === 2);

  void old.stop();
  held.open();
  await client.result(id);
  assert.deepEqual(ran.sort(), ["card at old", "invoice at new", "ship at new", "ship at old"]);
});

scenario("a call that is on its way at the drain is answered", async ({ client, serve, relay }) => {
  const taken = gate();
  const draining = gate();
  const { url } = await relay(
    ({ kind, body }) => void ((kind === "Deregister" || body.max_calls === 0) && draining.open()),
    (_frame, bytes) => bytes.includes("hello") && (taken.open(), draining.opened),
  );
  const { stop } = serve({ echo: (job) => job.text }, { ...DRAIN, url });

  const reply = client.call("echo", "hello", { timeoutMs: 120_000 });
  const [{ text }] = await Promise.all([reply, taken.opened.then(stop)]);
  assert.equal(text, "hello");
});
