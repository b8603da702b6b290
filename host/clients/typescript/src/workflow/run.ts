/** The workflow methods of one attempt. They check their arguments, and wait for the core. */

import { checkSession, duration, invalid, noOtherOptions } from "../checks.js";
import type { Span, WorkflowNews } from "../core/messages.js";
import { stringify } from "../json.js";
import type { SendOptions, SpawnOptions, StepOptions } from "../options.js";
import { libraryError } from "../permanence.js";
import { checkSubmitOptions, taskFields } from "../submit.js";
import { encode } from "../values.js";
import type { Attempt } from "../worker/attempt.js";
import { currentStep } from "../worker/strays.js";
import { CancelledError, type Child, type ChildResult, Winner } from "./api.js";
import { type Kind, Operation, type Request } from "./operation.js";
import { OutcomePromise } from "./outcome-promise.js";
import { Overrun } from "./overrun.js";
import { stepRequest } from "./step.js";
import { Tries } from "./tries.js";
import { type Need, Wait, Waits } from "./waits.js";

// The API's limit on a name.
const NAME_BYTES_MAX = 256;

type Convert = (met: readonly Operation[]) => unknown;

/** A child or a promise that the handler has got, which it may pass to `all` or `first`. */
interface Handle {
  operation: Operation;
  wait?: Wait;
}

export class Run {
  readonly tries: Tries;
  readonly #waits: Waits;
  readonly #overrun: Overrun;
  // By their number.
  readonly #operations: Operation[] = [];
  readonly #names = new Set<string>();
  readonly #handles = new WeakMap<object, Handle>();
  // The number of operations when the handler was last quiet.
  #seenCount = 0;
  #isCancelling = false;
  // What a handler that has ended waits for. It is tested whenever the branches are quiet.
  #windDown?: { isOver(): boolean; resolve(): void };

  constructor(private readonly attempt: Attempt) {
    this.tries = new Tries(attempt);
    this.#waits = new Waits(attempt, this.tries);
    this.#overrun = new Overrun(attempt);
  }

  /** Whether a cancel has interrupted the handler, when the handler itself asks. */
  acknowledgeCancel(): boolean {
    this.#overrun.onAcknowledged();
    return this.#isCancelling;
  }

  /** The number of the operation whose error this is. */
  operationOf(thrown: unknown): number | undefined {
    return this.#operations.find(({ error }) => error && error === thrown)?.id;
  }

  onNews(news: WorkflowNews, data: Uint8Array): void {
    const { port } = this.attempt;
    switch (news.type) {
      case "try":
        if (this.#windDown) port.onReaction();
        return void this.tries.start(this.#operations[news.step] as Operation, news.try);
      case "abort_try": {
        const reason = new CancelledError("the step was interrupted by a cancel");
        return this.tries.abort(this.#operations[news.step] as Operation, reason);
      }
      case "cancel_try":
        // A promise cannot be cancelled, so the function's outcome is still recorded.
        return;
      case "outcomes":
        port.onReaction();
        return this.#waits.onOutcomes(news.request, news.outcomes, data, this.#operations);
      case "interrupted": {
        this.#isCancelling = true;
        port.onReaction();
        const interrupted = this.#waits.onInterrupted(news, data);
        if (interrupted && !news.is_old) this.#overrun.onInterrupted(...interrupted, this.#operations);
      }
    }
  }

  /** Returns whether the handler waits for the core. */
  onQuiet(): boolean {
    const { port } = this.attempt;
    const checking = this.#overrun.check();
    if (checking) {
      void port.hold(checking);
      return false;
    }

    if (this.#windDown?.isOver()) {
      this.#endWindDown();
      return false;
    }

    const isWaiting = this.#waits.size > 0 || port.hasRequests;
    if (isWaiting) this.#seenCount = this.#operations.length;
    return isWaiting;
  }

  onCancelled(reason: unknown): void {
    this.tries.abortInterruptible(reason);
    this.#waits.rejectAll(reason);
    this.#endWindDown();
  }

  freeze(): void {
    this.#waits.freeze();
  }

  /** Waits for what the handler has left behind, and throws the first failure that it has missed. */
  async onReturned(): Promise<void> {
    if (this.#isCancelling) return this.#letBranchesCompensate(true);
    if (this.attempt.isCheck) return;

    // A branch that began just before the return, as in `forEach(async ...)`, has lost no race.
    const isForgotten = (it: Operation) => it.id >= this.#seenCount || !it.isAwaited;
    const forgotten = this.#operations.filter(isForgotten);
    if (forgotten.length + this.#waits.size > 0) await this.#awaitForgotten(forgotten);

    // Like any rejection that nothing handles, this fails the attempt.
    const unobserved = this.#waits.forgottenFailure();
    if (unobserved) throw unobserved;
  }

  async onThrown(): Promise<void> {
    if (this.#isCancelling) await this.#letBranchesCompensate(false);
  }

  async #awaitForgotten(forgotten: readonly Operation[]): Promise<void> {
    const leftBehind = this.#waits.onReturned();

    const failedStep = await this.#firstFailureOf(forgotten.filter(({ kind }) => kind === "step"));
    if (failedStep) throw failedStep;

    // The core itself waits for the children that no wait has included.
    const isDue = ({ kind, request, promises }: Operation) =>
      kind === "child" && !request.isDetached && promises.length > 0;
    const failedChild = await this.#firstFailureOf(forgotten.filter(isDue));
    if (failedChild) {
      throw libraryError(
        `${failedChild.message}; the handler has returned without awaiting that child. Run it again ` +
          `with \`quorate task retry ${this.attempt.facts.id}\`, or await it and catch its failure`,
      );
    }

    // A replay may find the winner of a `Promise.race` recorded before the loser has begun.
    const haveBegun = () => leftBehind.every(({ wasTried, isSettled }) => wasTried || isSettled);
    if (!haveBegun()) await this.#until(() => this.#isCancelling || haveBegun());
  }

  async #firstFailureOf(operations: readonly Operation[]): Promise<Error | undefined> {
    if (operations.length === 0) return undefined;

    const wait = new Wait(operations, "forgotten", (met) => met.find(({ error }) => error)?.error);
    this.#waits.add(wait);
    return wait.promise as Promise<Error | undefined>;
  }

  /** `Promise.all` throws its first `CancelledError` while the other branches still compensate. */
  #letBranchesCompensate(hasSucceeded: boolean): Promise<void> {
    const matters = ({ operations }: Wait) =>
      !hasSucceeded || operations.some(({ kind }) => kind === "step" || kind === "send");
    const isOver = () => !this.#waits.serveHandler || ![...this.#waits].some(matters);
    return this.#until(() => isOver() && !this.attempt.port.hasRequests);
  }

  #until(isOver: () => boolean): Promise<void> {
    const { port } = this.attempt;
    if (port.cancel) return Promise.resolve();

    port.onReaction();
    return new Promise((resolve) => (this.#windDown = { isOver, resolve }));
  }

  #endWindDown(): void {
    this.#windDown?.resolve();
    this.#windDown = undefined;
  }

  key(name: string): string {
    return `${this.attempt.facts.key_prefix}${name}`;
  }

  /** The retries of a step that sets none. */
  get stepRetries(): number {
    return this.attempt.registered.stepRetries;
  }

  step(name: string, body: unknown, options: StepOptions = {}): Promise<unknown> {
    return this.#one("step", name, () => stepRequest(body, options, this.stepRetries));
  }

  /** The core runs the steps that have its verdicts on some code. */
  firstVerdict(name: string, encodeCode: () => Uint8Array): Promise<unknown> {
    const { port } = this.attempt;
    return this.#one("step", name, () => ({ entry: { code: { input: port.attach(encodeCode()) } } }));
  }

  nextVerdict(name: string): Promise<unknown> {
    return this.#one("step", name, () => ({ entry: "next_round" }));
  }

  spawn(
    name: string,
    capability: string | readonly string[],
    input?: unknown,
    options: SpawnOptions = {},
  ): Child {
    const request = checked("child", name, (): Request => {
      const { detached, ...settings } = options;
      const fields = this.#newTask("spawn", capability, input, settings);
      const isDetached = Boolean(detached);
      const entry = { child: { ...fields, is_detached: isDetached } };
      return { entry, capabilities: capability, isDetached };
    });
    if (this.#waits.serveHandler) this.#checkCaller();
    const operation = this.#ask(name, "child", request);

    const result = () => this.#wait(() => [operation], "all", only).promise as Promise<ChildResult>;
    const child: Child = { name, then: (...callbacks) => result().then(...callbacks) };
    this.#handles.set(child, { operation });
    return child;
  }

  send(
    name: string,
    capability: string,
    session: string,
    message?: unknown,
    options: SendOptions = {},
  ): Promise<unknown> {
    return this.#one("send", name, () => {
      checkSession(capability, session);
      const settings = { ...options, fields: { ...options.fields, session } };
      const send = this.#newTask("send", capability, message, settings);
      return { entry: { send }, capabilities: capability };
    });
  }

  all(awaited: Iterable<unknown>): Promise<unknown> {
    const values: Convert = (met) => {
      const failed = met.find(({ error }) => error);
      if (failed) throw failed.error;
      return met.map((operation) => operation.outcome());
    };
    return this.#wait(() => this.#handlesOf(awaited).map(operationOf), "all", values).promise;
  }

  allSettled(awaited: Iterable<unknown>): Promise<unknown> {
    const settled = (operation: Operation): PromiseSettledResult<unknown> =>
      operation.error
        ? { status: "rejected", reason: operation.error }
        : { status: "fulfilled", value: operation.outcome() };

    const select = () => this.#handlesOf(awaited).map(operationOf);
    return this.#wait(select, "settled", (met) => met.map(settled)).promise;
  }

  first(awaited: Iterable<unknown>): Promise<unknown> {
    const racers = () => {
      const handles = this.#handlesOf(awaited);
      if (handles.length === 0) {
        throw libraryError("`first` needs at least one child, step, signal or sleep");
      }
      // A loser would otherwise suspend the task as soon as the handler awaits anything native.
      for (const { wait } of handles) if (wait) this.#waits.setAside(wait);
      return handles.map(operationOf);
    };

    const winner: Convert = (met) => {
      const { kind, name, value } = met[0] as Operation;
      const outcome = only(met);
      return kind === "child" ? outcome : new Winner(value?.data ?? Buffer.alloc(0), name, outcome);
    };
    return this.#wait(racers, "first", winner).promise;
  }

  waitForSignal(name: string, options: { timeoutMs?: number } = {}): Promise<unknown> {
    return this.#one("signal", name, () => {
      if (typeof options !== "object") throw invalid("options", "an object", options);
      const { timeoutMs, ...others } = options;
      noOtherOptions("waitForSignal", others);

      const timeout_ms = timeoutMs === Infinity ? undefined : duration("timeoutMs", timeoutMs);
      return { entry: { signal: { timeout_ms } } };
    });
  }

  sleep(name: string, ms: number | string): Promise<unknown> {
    return this.#one("sleep", name, () => ({ entry: { sleep: duration("ms", ms ?? NaN) as number } }));
  }

  patched(name: string): Promise<unknown> {
    return this.#one("patch", name, () => ({ entry: "patch" }));
  }

  result(name: string): Promise<unknown> {
    return this.#one("dependency", name, () => ({ entry: "dependency" }));
  }

  #one(kind: Kind, name: string, make: () => Request): Promise<unknown> {
    const wait = this.#wait(() => [this.#ask(name, kind, checked(kind, name, make))], "all", only);

    const [operation] = wait.operations;
    if (operation) this.#handles.set(wait.promise, { operation, wait });
    return wait.promise;
  }

  /** An error of `select` rejects the wait's promise. */
  #wait(select: () => Operation[], need: Need, convert: Convert): Wait {
    let operations: Operation[] = [];
    try {
      if (this.#waits.serveHandler) {
        this.#checkCaller();
        operations = select();
      }
    } catch (error) {
      const refused = new Wait([], need, convert);
      refused.reject(error);
      return refused;
    }

    const wait = new Wait(operations, need, convert);
    this.#waits.add(wait);
    return wait;
  }

  #checkCaller(): void {
    const { cancel } = this.attempt.port;
    if (cancel) throw cancel.reason;

    const step = currentStep(this.attempt);
    if (!step) return;
    throw libraryError(
      `the step "${step.name}" calls a workflow method, which a replay would skip; ` +
        "call it in the handler",
    );
  }

  #ask(name: string, kind: Kind, request: Request): Operation {
    const operation = new Operation(this.#operations.length, name, kind, request);
    if (!this.#waits.serveHandler) return operation;

    if (operation.isWork) {
      if (this.#names.has(name)) {
        throw libraryError(`the name "${name}" is used twice; in a loop, add the index`);
      }
      this.#names.add(name);
    }
    this.#operations.push(operation);
    this.#overrun.onAsked(operation);

    const { port, locks } = this.attempt;
    const is_eager = kind === "send" || undefined;
    port.send({ ask: { name, entry: request.entry, is_eager, lock: locks.held()[0]?.name } });
    port.onReaction();
    return operation;
  }

  /** Copies a child or a turn, because the handler may change its arguments before they are sent. */
  #newTask(
    method: string,
    capability: string | readonly string[],
    input: unknown,
    settings: SendOptions,
  ): { task: object; input: Span } {
    if ("key" in settings) noOtherOptions(method, { key: settings.key });
    checkSubmitOptions(method, settings);

    const { data, contentType } = encode(input);
    const task = stringify({ content_type: contentType, ...taskFields(capability, settings) });
    return { task: JSON.parse(task) as object, input: this.attempt.port.attach(data) };
  }

  #handlesOf(awaited: Iterable<unknown>): Handle[] {
    const listed = Symbol.iterator in Object(awaited) ? [...awaited] : [undefined];
    // The outcome of each promise reaches the handler through this wait.
    for (const one of listed) {
      if (one instanceof OutcomePromise) one.ignoreRejection();
      else if (one instanceof Promise) one.catch(() => undefined);
    }

    const handles = listed.flatMap((one) => this.#handles.get(one as object) ?? []);
    if (handles.length === listed.length) return handles;
    throw libraryError(
      "expected a list of what this job's `spawn`, `step`, `waitForSignal` and `sleep` have " +
        "returned, for valid arguments",
    );
  }
}

function only([operation]: readonly Operation[]): unknown {
  return operation?.outcome();
}

function operationOf({ operation }: Handle): Operation {
  return operation;
}

/** Checks a name, and makes bad arguments permanent, because the next attempt would repeat them. */
function checked<T>(kind: string, name: unknown, checkArguments: () => T): T {
  try {
    const isName = typeof name === "string" && /^[^$]/.test(name);
    if (!isName || Buffer.byteLength(name) > NAME_BYTES_MAX) {
      throw invalid("name", `1 to ${NAME_BYTES_MAX} bytes of text that do not start with $`, name);
    }
    return checkArguments();
  } catch (error) {
    const label = typeof name === "string" ? ` "${name.slice(0, 80)}"` : "";
    throw libraryError(`the ${kind}${label} is invalid: ${(error as Error).message}`);
  }
}
