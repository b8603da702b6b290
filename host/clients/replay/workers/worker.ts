/** Interprets the random workflows with the combinators of `Promise`. */

import { setImmediate, setTimeout } from "node:timers/promises";

import { CancelledError, ChildFailedError, Payload, PermanentError } from "quorate";
import { StepFailedError, Worker, type SessionJob, type TaskJob } from "quorate";

interface Node {
  op: string;
  id: number;
  amount: number;
  flag: boolean;
  parts: Node[];
  name: string;
}

// `releases.py` edits this in a copy of the file.
const RELEASE = "release-a";
// The URL is set in the sandbox. See `hosted_log.py`.
const { REPLAY_DEPLOY: deploy, REPLAY_URL: checker } = process.env;

class Interpreter {
  #entries = 0;
  #signals = 0;
  #events = 0;
  #saves = 0;
  #postedLines = 0;
  readonly #unposted: string[] = [];

  constructor(private readonly job: TaskJob) {}

  get turn(): SessionJob {
    return this.job as SessionJob;
  }

  log(kind: string, name: string, what = ""): void {
    if (this.job.signal.aborted && kind !== "return") return;

    const line = `${JSON.stringify([this.job.id, this.job.attempt, kind, name, what])}\n`;
    if (!checker) process.stdout.write(line);
    else if (this.#unposted.push(line) === 1) queueMicrotask(() => void this.#post());
  }

  async #post(): Promise<void> {
    if (this.#unposted.length > 0) await this.report();
  }

  /** Posts the new lines. The checker reads the journal before it answers. */
  async report(): Promise<void> {
    const lines = this.#unposted.splice(0);
    const url = `${checker}/log/${this.job.id}/${this.job.attempt}/${this.#postedLines}`;
    this.#postedLines += lines.length;
    // The checker notices a line that is missing.
    await fetch(url, { method: "POST", body: lines.join("") }).catch(console.error);
  }

  async work(node: Node, name: string): Promise<string> {
    this.log("run", name, `${node.id}`);
    if (checker) await this.report();
    await setTimeout(node.amount);
    const stamp = `${node.id}@${this.job.attempt}`;
    if (node.flag && this.job.attempt % 3) throw Object.assign(new Error(stamp), { stamp });
    this.log("return", name);
    return stamp;
  }

  async stream(node: Node, name: string, signal: AbortSignal): Promise<string> {
    this.log("run", name, `${node.id}`);
    for (const number of [0, 1, 2]) {
      const token = `${name}.${number}@${this.job.attempt}`;
      this.turn.emit(token);
      // The library hands an event to the core at the end of this turn of the event loop, and a
      // posted line would overtake it.
      if (checker) await setImmediate();
      this.log("token", name, token);
      // Every other stream ignores the abort, and must not keep the process alive.
      await setTimeout(node.amount, undefined, node.id % 2 ? { ref: false } : { signal });
    }
    this.log("return", name);
    return `${node.id}@${this.job.attempt}`;
  }

  emit(node: Node): void {
    const name = node.name || `e${this.#events++}`;
    this.turn.emit(node.flag ? `${name}@${this.job.attempt}` : name);
    this.log("emit", name);
  }

  async save(node: Node): Promise<void> {
    const { state } = this.turn;
    const number = this.#saves++;
    state.set("last", number);
    state.set(`k${number}`, number);
    await state.save();
    this.log("saved", `${number}`, `${node.id}`);
  }

  ask(node: Node, isUndoing: boolean): [string, PromiseLike<unknown>] {
    const { job } = this;
    const name =
      node.name || (node.op === "signal" ? `g${this.#signals++}` : `n${this.#entries++}`);
    this.log(isUndoing ? "undo" : "ask", name);
    switch (node.op) {
      case "step":
        return [name, job.step(name, () => this.work(node, name))];
      case "stream": {
        const options = { interruptible: true } as const;
        return [name, job.step(name, (signal) => this.stream(node, name, signal), options)];
      }
      case "signal":
        return [name, job.waitForSignal(name)];
      case "sleep":
        return [name, job.sleep(name, node.amount)];
      case "patched":
        return [name, job.patched("patch")];
      default:
        return [name, job.spawn(name, "leaf", node.flag ? "fail" : "pass")];
    }
  }

  async observe(id: number | "*", name: string, awaited: PromiseLike<unknown>): Promise<void> {
    try {
      this.log("see", name, `${id} ${show(await awaited)}`);
    } catch (error) {
      if (error instanceof StepFailedError) {
        this.log("fail", name, `${id} ${(error.cause as { stamp?: string } | undefined)?.stamp}`);
      } else if (error instanceof ChildFailedError) this.log("see", name, `${id} failed`);
      else if (error instanceof CancelledError) {
        this.log("cancel", name, `${id}`);
        if (deploy) {
          this.log("kept", name, error.events.join());
          this.log("doubt", name, error.inDoubt.join());
        }
      }
      throw error;
    }
  }

  async run(node: Node, isUndoing: boolean): Promise<unknown> {
    const [body, second] = node.parts as [Node, Node];
    const branches = () => node.parts.map((part) => this.run(part, isUndoing));
    switch (node.op) {
      case "sequence":
      case "loop":
        for (let turn = 0; turn < node.amount; turn++) {
          for (const part of node.parts) await this.run(part, isUndoing);
        }
        return;
      case "parallel":
        return node.flag ? Promise.all(branches()) : joinAll(branches());
      case "race":
        return Promise.race(branches());
      case "all":
      case "first": {
        const asked = node.parts.map((part) => this.ask(part, isUndoing));
        const awaited = asked.map(([, one]) => one);
        const joined = node.op === "all" ? this.job.all(awaited) : this.job.first(awaited);
        return this.observe("*", asked.map(([name]) => name).join("+"), joined);
      }
      case "try":
        return this.run(body, isUndoing).catch((error: unknown) => {
          if (!(error instanceof StepFailedError || error instanceof ChildFailedError)) throw error;
          return this.run(second, isUndoing);
        });
      case "finally":
        return this.run(body, isUndoing).finally(() => this.run(second, true));
      case "compensate":
      case "catch":
        return this.run(body, isUndoing).catch(async (error: unknown) => {
          if (!(error instanceof CancelledError)) throw error;
          await this.run(second, true);
          if (node.op === "compensate") throw error;
        });
      case "emit":
        return this.emit(node);
      case "save":
        return this.save(node);
      case "bug":
        throw new ReferenceError("drawn bug");
      case "spawn":
        return this.log("forget", this.ask(node, isUndoing)[0]);
      default:
        return this.observe(node.id, ...this.ask(node, isUndoing));
    }
  }
}

async function joinAll(branches: Promise<unknown>[]): Promise<void> {
  const outcomes = await Promise.allSettled(branches);
  const errors = outcomes.flatMap((one) => (one.status === "rejected" ? [one.reason] : []));
  if (errors.length > 0) throw errors.find((error) => error instanceof CancelledError) ?? errors[0];
}

function show(value: unknown): string {
  if (Array.isArray(value)) return value.map(show).join();
  if (!(value instanceof Payload)) return String(value ?? "");
  return ("name" in value ? String(value.name) : "") + value.text.replaceAll('"', "");
}

async function program(job: TaskJob): Promise<string> {
  const interpreter = new Interpreter(job);
  if (checker) await interpreter.report();
  await interpreter.run(job.json() as Node, false);
  return "done";
}

async function turn(job: TaskJob, programs: Node[]): Promise<string> {
  const interpreter = new Interpreter(job);
  if (checker) await interpreter.report();
  interpreter.log("begin", RELEASE, deploy);
  await interpreter.run(programs[Number(deploy)] as Node, false);
  interpreter.log("end", "");
  return "done";
}

function leaf(job: TaskJob): string {
  if (job.text === "fail") throw new PermanentError("drawn to fail");
  return "passed";
}

// Only tests/releases sets this, for the runs that a released client suspends with its options.
const version = process.env.REPLAY_VERSION;
const worker = new Worker({ concurrency: 64, ...(version && { version, onFailure: "pause" }) });
worker.task("changing", (job) => turn(job, job.json() as Node[]));
await worker.task("program", program).task("leaf", leaf).session("turn", turn).run();
