/** The fixed workflows of the TypeScript test worker, which `runs.py` describes. */

import { CancelledError, Client, type SessionJob, type TaskJob } from "quorate";

// `releases.py` edits this in a copy of the file.
export const RELEASE = "release-a";
const HOUR_MS = 3_600_000;
const RECEIPTS = 10;

/** Tells apart the values that JSON would merge. */
function describe(value: unknown): string {
  if (typeof value !== "object" || value === null) return `${typeof value} ${String(value)}`;
  if (value instanceof Date) return `Date ${value.getTime()}`;

  const parts = Symbol.iterator in value ? [...(value as Iterable<unknown>)] : Object.entries(value);
  return `${value.constructor.name}(${parts.map(describe).join(", ")})`;
}

export class Workflows {
  constructor(
    private readonly job: TaskJob,
    /** The function of a step that the suite directs. */
    private readonly obey: (step: string) => Promise<void>,
    private readonly change: string | null,
  ) {}

  run(name: string): Promise<string> {
    const method = name.replace(/-(.)/g, (_, letter: string) => letter.toUpperCase());
    return (this as unknown as Record<string, () => Promise<string>>)[method]!();
  }

  #step(name: string) {
    return this.job.step(name, () => this.obey(name));
  }

  async race(): Promise<string> {
    const { job } = this;
    const signals = ["approve", "reject"].map((name) => job.waitForSignal(name).then(() => name));
    const winner = await Promise.race(signals);

    await this.#step(`on-${winner}`);
    await job.waitForSignal("close");
    return winner;
  }

  async skip(): Promise<string> {
    await Promise.race([this.#step("slow"), this.job.waitForSignal("skip")]);
    await this.#step("next");
    return "done";
  }

  async order(): Promise<string> {
    try {
      await this.#step("charge");
      await this.job.spawn("ship", "plain", "");
    } catch (error) {
      if (error instanceof CancelledError) await this.#step("refund");
      throw error;
    }
    return "done";
  }

  async upload(): Promise<string> {
    try {
      await this.#step("upload");
    } finally {
      await this.#step("tidy");
    }
    return "done";
  }

  async purchase(): Promise<string> {
    const { job, change } = this;
    try {
      await this.#step(await this.#payment());
      if (change === "no-approval" || (await job.waitForSignal("approval")).text === "yes") {
        await this.#step("ship");
        return "shipped";
      }
    } catch (error) {
      if (error instanceof CancelledError) await this.#step("undo");
      throw error;
    }
    await this.#step("refund");
    return "refunded";
  }

  async trip(): Promise<string> {
    await this.#step(await this.#payment());
    try {
      await this.job.waitForSignal("approval");
    } catch (error) {
      if (error instanceof CancelledError) await this.#step("undo");
      throw error;
    }
    return "done";
  }

  async hastyTrip(): Promise<string> {
    const timer = new Promise((resolve) => setTimeout(resolve, 300));
    const coupon = Promise.race([this.job.waitForSignal("coupon"), timer]);
    await Promise.all([this.#step("quote"), coupon.then(() => this.#step("book"))]);
    return await this.trip();
  }

  async #payment(): Promise<string> {
    if (this.change === "guarded-payment") return (await this.job.patched("pay")) ? "pay" : "charge";
    return this.change === "renamed-payment" ? "pay" : "charge";
  }

  async inbox(): Promise<string> {
    for (let number = 0; number < 3; number++) {
      await this.job.waitForSignal(`message-${number}`);
      await this.#step(`store-${number}`);
      if (this.change === "added-mail") await this.#step(`mail-${number}`);
    }
    return "done";
  }

  async coolOff(): Promise<string> {
    if (this.change !== "no-sleep") await this.job.sleep("cool-off", HOUR_MS);
    await this.#step("charge");
    return "done";
  }

  async broken(): Promise<string> {
    throw new RangeError("a broken handler");
  }

  async quote(): Promise<string> {
    const quote = this.#step("quote");
    await this.#step("charge");
    await this.#step("mail");
    await quote;
    return "done";
  }

  async stubborn(): Promise<string> {
    for (let number = 0; number < 3; number++) {
      try {
        await this.#step(`mail-${number}`);
        await this.job.sleep(`next-${number}`, HOUR_MS);
      } catch (error) {
        if (!(error instanceof CancelledError)) throw error;
      }
    }
    return "done";
  }

  async receipts(): Promise<string> {
    for (let number = 0; number < RECEIPTS; number++) {
      void this.job.spawn(`receipt-${number}`, "plain", "");
    }
    return "done";
  }

  async receipt(): Promise<string> {
    void this.job.spawn("receipt", "plain", "");
    await this.#step("charge");
    return "done";
  }

  async tender(): Promise<string> {
    await this.job.first(["fast", "slow"].map((name) => this.job.spawn(name, "plain", "")));
    return "done";
  }

  async delegate(): Promise<string> {
    await this.job.spawn("purchase", "workflow", "purchase");
    return "done";
  }

  async forgetful(): Promise<string> {
    void this.#step("mail");
    return "done";
  }

  async lockedStep(): Promise<string> {
    await new Client().withLock("account", () => this.#step("withdraw"));
    return "done";
  }

  async lockedChild(): Promise<string> {
    await new Client().withLock("account", () => this.job.spawn("withdraw", "plain", ""));
    return "done";
  }

  async lockedWait(): Promise<string> {
    const lock = await new Client().lock("account");
    try {
      await this.job.sleep("withdraw", HOUR_MS);
    } finally {
      await lock.release();
    }
    return "done";
  }

  async releasedLock(): Promise<string> {
    const lock = await new Client().lock("account");
    await lock.release();
    await this.#step("withdraw");
    return "done";
  }

  async values(): Promise<string> {
    const originals = {
      "integer-keys": new Map([[17, 3]]),
      date: new Date("2027-01-04T23:30:00Z"),
      set: new Set([1, 2]),
      bytes: new Uint8Array([255, 0]),
      nested: [{ prices: new Map([[17, 10n]]), score: NaN }],
    };
    for (const [name, original] of Object.entries(originals)) {
      const restored = describe(await this.job.step(name, () => original));
      if (restored !== describe(original)) return `${name} came back as ${restored}`;
    }
    await this.job.waitForSignal("replay");
    return "equal";
  }

  async count(): Promise<string> {
    const { state } = this.job as SessionJob;
    const counts = await state.get("counts", new Map<number, number>());
    counts.set(17, (counts.get(17) ?? 0) + 1);
    state.set("counts", counts);
    return `counted ${counts.get(17)}`;
  }

  async unstorable(): Promise<string> {
    const charge = () => this.obey("charge").then(() => ({ refund: () => "a function" }));
    try {
      await this.job.step("charge", charge);
    } catch {
      await this.#step("charge-again");
    }
    return "done";
  }

  #pay(name: string, timeoutMs?: number): Promise<string> {
    return this.job.step(name, () => this.obey(name).then(() => "done"), { once: true, timeoutMs });
  }

  async transfer(): Promise<string> {
    await this.#step("quote");
    let receipt: string;
    try {
      receipt = await this.#pay("pay");
    } catch (error) {
      if (error instanceof CancelledError) {
        await this.#step(["undo", ...error.inDoubt].join("-"));
        throw error;
      }
      await this.#step("decline");
      return "declined";
    }

    await this.#step("mail");
    return receipt;
  }

  hastyTransfer(): Promise<string> {
    return this.#pay("pay", 30_000);
  }

  async quotedTransfer(): Promise<string> {
    const quote = () => {
      if (this.job.attempt === 1) throw new Error("no quote");
    };
    await Promise.all([this.#pay("pay"), this.job.step("quote", quote)]);
    return "done";
  }

  async transfers(): Promise<string> {
    await Promise.all([this.#pay("pay-0"), this.#pay("pay-1")]);
    return "done";
  }

  async plan(approved = "refund"): Promise<string> {
    const directed = (tool: string) => (item: string) => this.obey(`${tool}-${item}`).then(() => "done");
    const echo = (...args: unknown[]) => args;

    try {
      const { value, printed, error } = await this.job.runCode("plan", "the source", {
        language: "python",
        tools: { price: directed("price"), refund: directed("refund"), echo },
        approve: [approved],
        once: ["refund"],
        retries: 1,
        backoffMs: 1,
      });
      return JSON.stringify([value, printed, error && [error.type, error.message, error.line, String(error)]]);
    } catch (error) {
      if (error instanceof CancelledError) await this.#step("undo");
      throw error;
    }
  }

  misspeltPlan(): Promise<string> {
    return this.plan("refunds");
  }
}
