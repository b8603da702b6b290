// Compiled against the installed package, to check how handlers, jobs and streams are typed.
import { CancelledError, type Handler, Job, type Payload, RetryLater, type Schema } from "quorate";
import { LocalCluster } from "quorate/testing";

const cluster = await LocalCluster.start({ binary: "quorate" });
const [client, worker] = [cluster.client(), cluster.worker({ concurrency: 2 })];

// The ways in which a test builds a job, none of which mentions `progress`.
const facts: Omit<Job, keyof Payload> = {
  id: "t1",
  capability: "a",
  contentType: "text/plain",
  attempt: 1,
  labels: {},
  signal: new AbortController().signal,
};
const literal: Job = { ...facts, data: new Uint8Array(), text: "", json: <T>() => ({}) as T };
const annotated: Handler = (job: Job) => job.progress(0.5, "half");
[literal, new Job(literal.data, facts)].map(annotated);

worker.task("annotated", annotated).task("inferred", async function* (job) {
  // @ts-expect-error Progress is a number.
  job.progress("half");
  yield job.text;
  throw new RetryLater(1_000, "rate limited");
});

worker.task("workflow", async (job) => {
  const { total } = await job.step("charge", async () => ({ total: 1 }), { retries: 2 });
  const { name } = await job.spawn("ship", "ship", total.toFixed(), { detached: true });
  // @ts-expect-error A signal with a timeout may not arrive.
  (await job.waitForSignal("approval", { timeoutMs: 1 })).json();
  return (await job.waitForSignal(name)).text;
});
declare const receipt: Schema<{ at: Date }>;
declare const receipts: Schema<{ at: Date }[]>;
worker.task(
  "typed",
  async (job) => {
    const { at } = await job.step("charge", () => job.parse(receipt), { schema: receipt });
    await job.step("poll", (signal) => signal.throwIfAborted(), { timeoutMs: at.getTime() });
    // @ts-expect-error Only a step that can be aborted gets a signal.
    await job.step("plain", (signal: AbortSignal) => signal.aborted);

    const [count, child] = await job.all([job.step("count", () => 1), job.spawn("a", "a")]);
    const [settled] = await job.allSettled([job.step("b", () => 1), job.waitForSignal("c")]);
    const counts = await job.all([1, 2].map((n) => job.step(`count/${n}`, () => n)));
    const won = await job.first([job.waitForSignal("approve"), job.sleep("late", 1)]);
    // @ts-expect-error The sleep has no value.
    won.value.json();
    return [count.toFixed(), child.id, settled?.status, counts[0]?.toFixed(), won.name];
  },
  { strict: true, stepRetries: 8 },
);
worker.session(
  "chat",
  async (job, message) => {
    const count = await job.state.get("count", 0);
    const last = await job.state.get("last", undefined, { schema: receipt });
    // @ts-expect-error A key without a fallback may be missing.
    (await job.state.get<string>("draft")).trim();
    job.state.set("count", count + 1);
    job.state.append("history", message);
    (await job.state.get<string[]>("history", [], { last: 2 })).at(0)?.trim();
    (await job.state.get("history", null, { last: 2, schema: receipts }))?.at(0)?.at.getTime();
    // @ts-expect-error A list without a fallback may be missing.
    (await job.state.get("history", undefined, { last: 2 })).at(0);
    job.emit(last?.at.getTime() ?? message.at.getTime());
    await job.send("remind", "chat", job.session, message, { delayMs: 1 });
  },
  { schema: receipt },
);
cluster.worker({ version: "v1", onFailure: "pause" }).session(
  "stoppable",
  async (job) => {
    await job.state.save();
    try {
      return await job.step("model", (signal) => signal.aborted, { interruptible: true });
    } catch (error) {
      if (!(error instanceof CancelledError)) throw error;
      return error.events.join("") + error.inDoubt[0]?.trim();
    }
  },
  { onFailure: "fail" },
);
// @ts-expect-error Only a turn has a state.
worker.task("stateless", (job) => job.emit(job.state));
const chat = client.session("chat", "a", { idleExpiryMs: 1 });
await chat.signal("approve", true, { turn: await chat.send({ at: 0 }, { key: "k" }) });
for await (const event of chat.events({ after: await chat.state("seen", 0) })) event.drops(1);
(await chat.state<string[]>("history", [], { last: 2 })).at(0)?.trim();
for await (const event of chat.events({ lastTurns: 5 })) event.drops(1);
(await chat.ticket({ ttl: "1h", allow: ["events", "queued", "send"], signals: ["approve"] })).token.trim();
// @ts-expect-error A ticket cannot read the state.
await chat.ticket({ allow: ["state"] });
// @ts-expect-error Only a session has turns.
client.events("t1", { lastTurns: 1 });
(await chat.stop({ turn: "t1" }))?.trim();
for await (const { status } of client.sessions({ search: "a" })) status?.trim();
for await (const { run } of client.tasks({ paused: true })) run?.failing?.tries.toFixed();
await client.retryAll({ paused: true, capability: "chat" });
const graph = await client.submitGraph({
  a: { capability: "a" },
  b: { capability: "b", after: "a" },
});
await client.signal(graph.b, "approval");

export const texts: string[] = await client.submitMany("a", new Set([1]), { key: "k" });
for await (const text of client.stream("a").text()) texts.push(text);
for await (const { text } of client.follow("t1")) texts.push(text);
for await (const { id } of client.tasks({ state: "queued", limit: 5 })) texts.push(id);
for await (const { key } of await client.gossipWatch("a/")) texts.push(key);
for await (const leader of client.watchSwarmLeader("a")) texts.push(leader?.name ?? "");
// @ts-expect-error A schedule's tasks have no deadline.
await client.addSchedule("a", "@daily", "a", "", { deadline: new Date() });
await cluster.stop();
