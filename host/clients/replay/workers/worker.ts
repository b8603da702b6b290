/** Interprets the random workflows with the combinators of `Promise`. */

import { setTimeout } from "node:timers/promises";

import { CancelledError, ChildFailedError, Payload, PermanentError } from "quorate";
import { StepFailedError, Worker, type TaskJob } from "quorate";

interface Node {
  op: string;
  id: number;
  amount: number;
  flag: boolean;
  parts: Node[];
}

class Interpreter {
  #entries = 0;
  #signals = 0;

  constructor(private readonly job: TaskJob) {}

  log(kind: string, name: string, what = ""): void {
    if (this.job.signal.aborted && kind !== "return") return;
    process.stdout.write(`${JSON.stringify([this.job.id, this.job.attempt, kind, name, what])}\n`);
  }

  async work(node: Node, name: string): Promise<string> {
    this.log("run", name);
    await setTimeout(node.amount);
    const stamp = `${node.id}@${this.job.attempt}`;
    if (node.flag && this.job.attempt % 3) throw Object.assign(new Error(stamp), { stamp });
    this.log("return", name);
    return stamp;
  }

  ask(node: Node, isUndoing: boolean): [string, PromiseLike<unknown>] {
    const { job } = this;
    const name = node.op === "signal" ? `g${this.#signals++}` : `n${this.#entries++}`;
    this.log(isUndoing ? "undo" : "ask", name);
    switch (node.op) {
      case "step":
        return [name, job.step(name, () => this.work(node, name))];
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
      else if (error instanceof CancelledError) this.log("cancel", name, `${id}`);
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
        return this.run(body, isUndoing).catch(async (error: unknown) => {
          if (error instanceof CancelledError) await this.run(second, true);
          throw error;
        });
      case "spawn":
        return void this.ask(node, isUndoing);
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
  if (!(value instanceof Payload)) return String(value);
  return ("name" in value ? String(value.name) : "") + value.text;
}

const program = (job: TaskJob) =>
  new Interpreter(job).run(job.json() as Node, false).then(() => "done");

function leaf(job: TaskJob): string {
  if (job.text === "fail") throw new PermanentError("drawn to fail");
  return "passed";
}

const worker = new Worker({ concurrency: 64 });
const strict = Boolean(process.env.REPLAY_STRICT);
await worker.task("program", program, { strict }).task("leaf", leaf).run();
