/** Runs a handler so that, however it ends, only its attempt is affected. */

import { setImmediate } from "node:timers/promises";

import { PermanentError } from "../errors.js";
import { Job, type RunningJob } from "../job.js";
import type { OnFailure, TaskOptions } from "../options.js";
import type { EmittingJob } from "../session/api.js";
import { waitAtMost } from "../time.js";
import { inHandlerSpan } from "../trace.js";
import { checkSize, encode, type Payload } from "../values.js";
import { CancelledError } from "../workflow/api.js";
import { FailureMode } from "../workflow/failure-mode.js";
import type { Effects, HeldLease } from "../workflow/host.js";
import { Scope, Stopped, Suspended } from "../workflow/scope.js";
import { failureOf } from "./failure.js";
import { drain, isStreamed } from "./generator.js";
import type { Link } from "./link.js";
import type { Output } from "./output.js";
import type { Grant, Input } from "./protocol.js";
import { owningStrays } from "./strays.js";

// A cancelled handler that runs for longer is reported as stuck.
const STUCK_MS = 1_000;
// The time in which the output of a failed generator may still be delivered.
const LAST_OUTPUT_MS = 1_000;

export type Facts = Omit<Job, keyof Payload | "capability" | "contentType">;

/** What the result or reply carries, and the number of bytes that were streamed before it. */
export interface Outcome {
  offset: number;
  data: Uint8Array;
  effects?: Effects;
  isReplayable?: boolean;
}

export interface Registered extends TaskOptions {
  handler: (job: EmittingJob) => unknown;
}

/** The fields of a registration that name the handlers with an explicit `onFailure`. */
export function failureLists(handlers: ReadonlyMap<string, Registered>) {
  const having = (option: OnFailure) =>
    [...handlers].filter(([, { onFailure }]) => onFailure === option).map(([name]) => name);
  return { pausing: having("pause"), failing: having("fail") };
}

/** Lets a workflow record its running steps before an uncaught error ends its attempt. */
interface StrayHook {
  /** Returns whether the attempt's body is going to end with this error. */
  stopsAttempt?(error: unknown): boolean;
}

export class Handlers {
  constructor(
    private readonly link: Link,
    private readonly byCapability: ReadonlyMap<string, Registered>,
  ) {}

  capabilityOf({ capabilities = [] }: Input): string | undefined {
    if (capabilities.length > 0) return capabilities.find((name) => this.byCapability.has(name));

    // Any agent may get a task that names no capability. Choosing among handlers would be a guess.
    const [only, other] = this.byCapability.keys();
    return other === undefined ? only : undefined;
  }

  /** Returns a new mode, for one attempt of this task. */
  failureModeOf(task: Grant["spec"]): FailureMode {
    const registered = this.byCapability.get(this.capabilityOf(task) ?? "");
    // The ledger refuses to pause a task whose results are compared among nodes.
    const onFailure = task.liars_max ? "fail" : registered?.onFailure;
    return new FailureMode(onFailure, task.session !== undefined);
  }

  /**
   * Fetches the input and runs the handler. Settles when the handler has stopped, or throws
   * `Suspended`. A call has no `lease`.
   */
  async run(work: Input, facts: Facts, output: Output, lease?: HeldLease): Promise<Outcome> {
    const capability = this.capabilityOf(work) ?? "";
    const registered = this.byCapability.get(capability);
    if (!registered) throw this.#refusalOf(work);
    const { handler, strict: isStrict, stepRetries } = registered;
    const held = lease && { ...lease, isStrict, stepRetries };

    // The ledger refuses to defer a task whose results are compared among nodes.
    const mayDefer = lease && !work.liars_max;
    const load = () =>
      mayDefer ? this.link.engine.host.loadValue(work.input) : this.link.client.load(work.input);
    const input = await this.link.persist("fetch an input", facts.signal, load);
    try {
      return await this.#contain(facts, !lease?.isCheck, async (signal, strays) => {
        const job = new Job(input, {
          ...facts,
          signal,
          capability,
          contentType: work.content_type,
        });
        const scope = new Scope(this.link.engine, held, signal);
        strays.stopsAttempt = (error) => scope.stopForStray(error);
        const toOutcome = async (): Promise<Outcome> => {
          const value = await handler(scope.extend(job as RunningJob));
          if (isStreamed(value)) return drain(value, output, signal).then(() => output.remainder());
          const { data } = encode(value);
          checkSize(data.byteLength);
          return { offset: 0, data };
        };
        const outcome = await inHandlerSpan(job, () => scope.run(toOutcome));
        if (outcome instanceof Suspended) throw outcome;
        const effects = await scope.effects();
        return { ...(outcome as Outcome), effects, isReplayable: scope.isReplayable };
      });
    } catch (error) {
      const hasLease = !(error instanceof Suspended);
      if (hasLease && output.isStreamed) await waitAtMost(LAST_OUTPUT_MS, output.flush());
      throw error;
    } finally {
      output.close();
    }
  }

  #refusalOf({ capabilities = [] }: Input): Error {
    if (capabilities.length > 0) {
      return new Error(`this worker has no handler for ${capabilities.join(", ")}`);
    }
    const names = [...this.byCapability.keys()].join(", ");
    return new PermanentError(
      `the job names no capability, and this worker has several; name one of: ${names}`,
    );
  }

  /**
   * Runs `body`, and fails at once if it leaves an error uncaught. Its signal then aborts, but it is
   * not awaited: the callback that threw was often the one that would have ended it.
   */
  async #contain<T>(
    facts: Facts,
    holdsSlot: boolean,
    body: (signal: AbortSignal, strays: StrayHook) => Promise<T>,
  ): Promise<T> {
    const { id, signal: cancelled } = facts;
    cancelled.throwIfAborted();
    const own = new AbortController();
    let fail: ((error: unknown) => void) | undefined;
    let stuck: NodeJS.Timeout | undefined;
    let isOver = false;
    const strays: StrayHook = {};
    const onStray = (error: unknown) => {
      // A connection or timer that outlives its job may now serve another job, which would wait for
      // ever for the callback that threw.
      if (isOver) return false;
      // A graceful cancel interrupts every branch, also one that nothing awaits.
      if (error instanceof CancelledError) return true;
      // A cancelled handler keeps its slot until it stops, even if its abort listener throws.
      if (!fail || cancelled.aborted) {
        this.link.warn(`job ${id} left an uncaught error: ${failureOf(error).details}`);
        return true;
      }
      if (strays.stopsAttempt?.(error)) return true;
      fail(error);
      fail = undefined;
      own.abort(error);
      return true;
    };
    const warnStuck = () =>
      this.link.warn(
        `job ${id} was cancelled, but its handler is stuck and keeps its slot; ` +
          "make the handler stop when `job.signal` aborts",
      );
    cancelled.addEventListener("abort", () => {
      if (fail && holdsSlot) stuck = setTimeout(warnStuck, STUCK_MS).unref();
      owningStrays(onStray, () => own.abort(cancelled.reason));
    });
    try {
      return await new Promise<T>((resolve, reject) => {
        fail = reject;
        // Node.js finds a handler's last unhandled rejections only after it has returned.
        const settle = (value: T) => setImmediate(value).then(resolve);
        owningStrays(onStray, () => body(own.signal, strays)).then(settle, reject);
      });
    } catch (error) {
      // Either leaves the handler waiting for ever in a workflow method.
      if (error instanceof Suspended || error instanceof Stopped) {
        fail = undefined;
        const reason = error instanceof Stopped ? error.cause : error;
        owningStrays(onStray, () => own.abort(reason));
        throw reason;
      }
      throw error;
    } finally {
      fail = undefined;
      clearTimeout(stuck);
      // The errors that come with a failure, such as those of abort listeners, are still the job's.
      void setImmediate().then(() => (isOver = true));
    }
  }
}
