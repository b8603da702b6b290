/** The TypeScript test worker. Its handlers obey the steps that `trial.py` describes. */

import { once } from "node:events";

import * as quorate from "quorate";

import { RELEASE, Workflows } from "./workflows.js";

type Say = (answer?: unknown) => void;
type Value = [kind: string, content: never];

/** A handler's connection to the suite. */
interface Control {
  lines: AsyncIterator<string>;
  send(line: string): void;
  close(): unknown;
}

/** What only a process can import. */
interface Modules {
  "node:child_process": typeof import("node:child_process");
  "node:net": typeof import("node:net");
  "node:readline": typeof import("node:readline");
  "./tour.js": typeof import("./tour.js");
}

// A deploy would refuse these imports if it could see their names.
const load = <Name extends keyof Modules>(name: Name): Promise<Modules[Name]> => import(name);

const TIMEOUT_MS = 300_000;
// Short enough for keepalives to be sent during a case.
const LOCK_TTL_MS = 30_000;
const hostedSettings = process.env.CONFORMANCE_SETTINGS;
const settings = JSON.parse(hostedSettings ?? process.argv[2]!);
const worker = new quorate.Worker({
  name: settings.name,
  concurrency: settings.concurrency,
  swarms: ["all"],
  ...(settings.drain_ms !== null && { drainTimeoutMs: settings.drain_ms }),
  ...(settings.option === "fail" && { onFailure: "fail" }),
});

/** Arguments that the library must refuse. */
const MISUSES: Record<string, (client: quorate.Client) => Promise<unknown>> = {
  "false-duration": (client) => client.submit("nobody", "", { delayMs: false as never }),
  "true-duration": (client) => client.submit("nobody", "", { runTimeoutMs: true as never }),
  "nan-duration": (client) => client.submit("nobody", "", { backoffMs: NaN }),
  "false-timeout": (client) => client.run("nobody", "", { timeoutMs: false as never }),
  "zero-deadline": (client) => client.submit("nobody", "", { deadline: 0 as never }),
  "nan-input": (client) => client.submit("nobody", { score: NaN }),
  "set-input": (client) => client.submit("nobody", new Set([1])),
  "map-input": (client) => client.submit("nobody", { counts: new Map([[17, 3]]) }),
  "nan-key": (client) => client.put("misused", [NaN]),
  "set-key": (client) => client.put("misused", { ids: new Set([1]) }),
  "map-key": (client) => client.put("misused", new Map([[17, 3]])),
};

function innermost(message: string): never {
  throw new RangeError(message);
}

function descend(depth: number, message: string): never {
  return depth ? descend(depth - 1, message) : innermost(message);
}

function fail([ending, message]: [string, string]): never {
  const depth = { error: 0, deep: 100, recursion: -1 }[ending];
  if (depth !== undefined) descend(depth, message);
  const refuse = () => innermost("no text");
  throw {
    permanent: new quorate.PermanentError(message),
    string: message,
    undefined: undefined,
    null: null,
    symbol: Symbol(message),
    "bare-object": Object.create(null),
    "abort-error": Object.assign(new Error(message), { name: "AbortError" }),
    "client-error": new quorate.ConflictError(message, "conflict", 409),
    unprintable: new Proxy(new Error(), { get: refuse, getPrototypeOf: refuse }),
    surrogate: new Error(`${message} \ud800`),
  }[ending];
}

function value(job: quorate.Job, [kind, content]: Value): unknown {
  const cycle: unknown[] = [];
  cycle.push(cycle);
  switch (kind) {
    case "bytes":
    case "zeros":
      return new Uint8Array(content);
    case "input":
      return job.data;
    case "parsed":
      return job.json();
    case "unencodable":
      return {
        nan: { score: NaN },
        map: new Map([["a", 1]]),
        set: { nested: new Set([1]) },
        cycle,
        bigint: [1n],
        function: () => 1,
      }[content];
    default:
      return content;
  }
}

async function read(step: string, [url, name, limit]: [string, string, number], say: Say) {
  const timeoutMs = step === "read-progress" ? limit * 1_000 : TIMEOUT_MS;
  // A hosted worker has no token of its own for the clients that it points at a proxy.
  const client = new quorate.Client({ url, timeoutMs, token: settings.token });
  try {
    if (step === "stream") {
      for await (const text of (await client.stream(name, "", { timeoutMs })).text()) {
        say({ text });
        if (--limit === 0) break;
      }
    } else if (step === "wait") {
      await client.result(name, limit === undefined ? {} : { timeoutMs: limit * 1_000 });
    } else if (step === "cancel") {
      await client.cancel(name, limit === null ? {} : { graceMs: limit * 1_000 });
    } else if (step === "give-up-lock") {
      await client.lock(name, { ttlMs: TIMEOUT_MS, timeoutMs: limit * 1_000 });
    } else if (step.startsWith("follow")) {
      const options = step === "follow-restarts" ? { restarts: true } : {};
      for await (const { text, attempt, offset } of await client.follow(name, options)) {
        say({ text, attempt, offset });
      }
    } else {
      const progress = await client.progress(name);
      if (progress) say({ done: progress.done, note: progress.note });
    }
    say({ end: null });
  } catch (error) {
    if (!(error instanceof quorate.QuorateError)) throw error;
    say({ end: String(error) });
  }
}

async function hold(say: Say) {
  const client = new quorate.Client({ timeoutMs: TIMEOUT_MS });
  const lock = await client.lock("lock", { ttlMs: LOCK_TTL_MS });
  const changes = await client.watch("held/", { prefix: true });
  say();

  for await (const { key } of changes) {
    say(key);
    if (key === "held/last") break;
  }
  say({ lost: lock.lost });
  await lock.release();
}

async function endOf(action: () => Promise<unknown>): Promise<{ end: string | null }> {
  try {
    await action();
    return { end: null };
  } catch (error) {
    return { end: String(error) };
  }
}

/** A query makes Node evaluate the module again. */
async function evaluate([evaluation, name]: [string, string]): Promise<void> {
  process.env.CONFORMANCE_EVALUATION = evaluation;
  process.env.CONFORMANCE_RELOADED_NAME = name;
  const url = `./reloaded.js?${evaluation}`;
  await import(url);
}

async function connect(facts: string): Promise<Control> {
  const [net, readline] = await Promise.all([load("node:net"), load("node:readline")]);
  const socket = net.connect({ host: "127.0.0.1", port: settings.control, noDelay: true });
  socket.write(facts);

  const lines = readline.createInterface(socket)[Symbol.asyncIterator]();
  return { lines, send: (line) => socket.write(line), close: () => socket.destroySoon() };
}

async function* linesOf(body: unknown): AsyncGenerator<string> {
  const decoder = new TextDecoder();
  let unfinished = "";
  for await (const chunk of body as AsyncIterable<Uint8Array>) {
    const lines = (unfinished + decoder.decode(chunk, { stream: true })).split("\n");
    unfinished = lines.pop()!;
    yield* lines;
  }
}

/** See `bridge.py`. */
async function connectToBridge(facts: string): Promise<Control> {
  const url = `${settings.control}/${Math.random().toString(36).slice(2)}`;
  const closing = new AbortController();
  const { body } = await fetch(url, { method: "POST", body: facts, signal: closing.signal });

  let sent: Promise<unknown> = Promise.resolve();
  return {
    lines: linesOf(body),
    send: (line) => (sent = sent.then(() => fetch(url, { method: "PUT", body: line }))),
    close: () => sent.finally(() => closing.abort()),
  };
}

function block(ms: number): void {
  if (!hostedSettings) return void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
  for (const end = performance.now() + ms; performance.now() < end;);
}

async function* obey(job: quorate.Job, stepName: string | null): AsyncGenerator<unknown, unknown> {
  const { id, attempt, labels, swarm, token } = job;
  const facts = { id, attempt, labels, swarm, worker: worker.name, is_task: token !== undefined };
  const open = hostedSettings ? connectToBridge : connect;
  const greeting = JSON.stringify({ ...facts, step: stepName, release: RELEASE });
  const { lines, send, close } = await open(`${greeting}\n`);
  const say: Say = (answer = null) => send(`${JSON.stringify(answer)}\n`);
  try {
    for (;;) {
      const [step, argument] = JSON.parse((await lines.next()).value);
      switch (step) {
        case "return":
          return value(job, argument);
        case "yield":
          yield value(job, argument);
          say();
          break;
        case "raise":
          return fail(argument);
        case "retry-later":
          throw new quorate.RetryLater(argument, "rate limited");
        case "progress":
          try {
            say(job.progress(argument[0], argument[1]));
          } catch (error) {
            say(String(error));
          }
          break;
        case "await-cancel":
          say();
          if (!job.signal.aborted) await once(job.signal, "abort");
          return;
        case "hang":
          say();
          await lines.next();
          return;
        case "block":
          block(argument * 1_000);
          say();
          break;
        case "child": {
          const { spawn } = await load("node:child_process");
          const child = spawn("sleep", [String(TIMEOUT_MS / 1_000)]);
          say(child.pid);
          const [, signal] = await once(child, "exit");
          say(signal === "SIGTERM" ? 15 : signal);
          break;
        }
        case "hold":
          await hold(say);
          break;
        case "lock": {
          const block = () => {
            say();
            return lines.next();
          };
          await new quorate.Client().withLock("account", block, { ttlMs: argument * 1_000 });
          say();
          break;
        }
        case "misuse":
          say(await endOf(() => MISUSES[argument]!(new quorate.Client())));
          break;
        case "evaluate":
          await evaluate(argument);
          say();
          break;
        case "stop":
          worker.stop();
          say();
          break;
        default:
          await read(step, argument, say);
      }
    }
  } finally {
    await close();
  }
}

function workflow(job: quorate.TaskJob, name: string): Promise<string> {
  const directed = async (step: string) => void (await obey(job, step).next());
  return new Workflows(job, directed, settings.change).run(name);
}

worker.task("plain", async (job) => (await obey(job, null).next()).value);
if (settings.option !== "one-handler") {
  worker.task("generator", async function* (job) {
    return yield* obey(job, null);
  });

  const lenient = settings.option === "lenient" ? { strict: false } : {};
  worker.task("workflow", (job) => workflow(job, job.text), lenient);
  worker.session("turn", (job, message: string) => {
    job.emit(message);
    return workflow(job, message);
  });
}
await (settings.tour ? (await load("./tour.js")).tour(settings.name) : worker.run());
