// Journals travel with leases, and concurrent writes share requests.
import assert from "node:assert/strict";

import { buffered, gate, patient, range, refuse, scenario, until, wake } from "./support.js";

const LASTING = { heartbeatTimeoutMs: patient.timeoutMs };

/**
 * Lets `count` tasks go on at the same time: those for which `hasStep` holds end a step, and the
 * others return. Returns the requests with writes, each as its route and their number.
 */
async function writeTogether({ client, proxy, serve }, count, hasStep, intercept = () => false) {
  const sent = [];
  const { url } = await proxy((request, response, body) => {
    const { writes, entries } = body.length > 0 ? JSON.parse(body) : {};
    if (writes?.length || entries) sent.push(`${request.url.split("/").at(-1)} ${writes?.length ?? 1}`);
    return writes?.length > 0 && intercept(request, response, body);
  });

  const together = gate();
  let runs = 0;
  async function meet(n) {
    if (++runs === count) together.open();
    await together.opened;
    return n;
  }
  function work(job) {
    const n = job.json();
    return hasStep(n) ? job.step("meet", () => meet(n)) : meet(n);
  }

  const ids = await client.submitMany("work", range(count), LASTING);
  const worker = serve({ work }, { url, concurrency: count });
  const results = await Promise.all(ids.map(async (id) => (await client.result(id, patient)).json()));
  await worker.stop();
  assert.deepEqual(results, range(count));
  assert.equal(runs, count);
  return sent.sort();
}

const always = () => true;
const isOdd = (n) => n % 2 === 1;

scenario("32 concurrent steps take two requests", async (context) => {
  assert.deepEqual(await writeTogether(context, 32, always), ["journal 1", "tasks:journal 31"]);
});

scenario("steps share an exchange with the results of other tasks", async (context) => {
  assert.match((await writeTogether(context, 8, isOdd)).join(), /^exchange (4|3,journal 1)$/);
});

scenario("the steps of a refused exchange take their own route", async (context) => {
  const refuseWrites = (_request, response) => refuse(response, "invalid", 400);
  const sent = await writeTogether(context, 8, isOdd, refuseWrites);
  assert.match(sent.join(), /^exchange \d(,journal 1){4}$/);
});

scenario("a batch of steps whose answer is lost repeats no step", async (context) => {
  const lose = (request, response, body) => buffered(request, body).then(() => response.destroy());
  const sent = await writeTogether(context, 3, always, lose);
  assert.deepEqual(sent, ["journal 1", "journal 1", "journal 1", "tasks:journal 2"]);
});

scenario("a wake-up with a short journal reads nothing", async ({ client, proxy, serve }) => {
  const reads = [];
  const { url } = await proxy(({ method, url }) => void (method === "GET" && reads.push(url)));
  let charges = 0;
  async function order(job) {
    const charge = await job.step("charge", () => ++charges);
    return [charge, (await job.waitForSignal("approval")).text];
  }

  const worker = serve({ order }, { url });
  const id = await client.submit("order", "", LASTING);
  await wake(client, id, "approval", "yes");
  assert.deepEqual((await client.result(id, patient)).json(), [1, "yes"]);
  await worker.stop();
  assert.deepEqual(reads, []);
});

scenario("a lease that is delivered again repeats no step", async (context) => {
  const { client, proxy, serve, warnings } = context;
  let delivery;
  let completions = 0;
  const { url } = await proxy(async (request, response, body) => {
    if (request.url.endsWith("/complete")) {
      return ++completions === 1 && refuse(response, "forbidden", 403);
    }
    if (!request.url.endsWith("/exchange") || completions > 1) return false;

    // Stands in for a node that lags: each delivery has the journal of the first.
    delete request.headers["quorate-push-ms"];
    if (delivery?.text.includes(id)) await until(() => /not recorded/.test(warnings.join()));
    else delivery = await buffered(request, body);
    return delivery.send(response);
  });

  let charges = 0;
  const id = await client.submit("order", "", LASTING);
  const worker = serve({ order: (job) => job.step("charge", () => ++charges) }, { url });
  await client.result(id, patient);
  await worker.stop();
  assert.deepEqual([completions, charges], [2, 1]);
});
