/** What a handler has asked for, and the outcome that the core delivers for it. */

import { bytesOf, type Delivery, type Entry } from "../core/messages.js";
import { libraryError, makeFinal } from "../permanence.js";
import { decodeResult, type Recorded } from "../stored/results.js";
import { Payload } from "../values.js";
import { ChildFailedError, ChildResult, StepFailedError } from "./api.js";
import { factsOf, restoreCause } from "./cause.js";
import type { OutcomePromise } from "./outcome-promise.js";
import type { StepPlan } from "./step.js";

export type Kind = "step" | "child" | "send" | "signal" | "sleep" | "dependency" | "patch";

/** An operation whose arguments have been checked. */
export interface Request {
  entry: Entry;
  plan?: StepPlan;
  /** For a child or a send, the capabilities of its task. */
  capabilities?: unknown;
  isDetached?: boolean;
}

export class Operation {
  /** The promises of the waits that have included it, until one of them is awaited. */
  readonly promises: OutcomePromise<unknown>[] = [];
  /** Whether a try of the step has begun in this attempt. */
  wasTried = false;
  /** The value that the latest try has thrown. */
  thrown?: unknown;
  /** The result of a try, or else the delivered value. A signal that has timed out has none. */
  value?: Recorded;
  error?: Error;
  isSettled = false;
  /** Whether any of the handler's code may have seen the error. */
  isFailureDelivered = false;
  #task = "";

  constructor(
    readonly id: number,
    readonly name: string,
    readonly kind: Kind,
    readonly request: Request,
  ) {}

  /** Whether the handler has ever awaited it, alone or among others. */
  get isAwaited(): boolean {
    return this.promises.some(({ isObserved }) => isObserved);
  }

  /** Whether this is a step, child, send or wait, which the handler adds to the journal. */
  get isWork(): boolean {
    return this.kind !== "patch" && this.kind !== "dependency";
  }

  /** Every wait gets the same error, so only the first delivery of one counts. */
  take(delivery: Delivery, data: Uint8Array): void {
    this.isSettled = true;
    this.#task = delivery.task ?? "";

    if (delivery.failure) this.error ??= this.#errorOf(delivery, data);
    else if (delivery.data) this.value = { data: bytesOf(data, delivery.data), types: delivery.types };
  }

  /** Returns a new copy of the value, or throws the error. */
  outcome(): unknown {
    const { name, kind, value } = this;
    if (this.error) throw this.error;

    if (kind === "patch") return value !== undefined;
    if (kind === "sleep" || kind === "send" || !value) return undefined;
    if (kind === "step") return decodeResult(name, value, this.request.plan?.schema);
    return kind === "child" ? new ChildResult(value.data, name, this.#task) : new Payload(value.data);
  }

  #errorOf(delivery: Delivery, data: Uint8Array): Error {
    const { failure, error = "" } = delivery;
    if (failure === "refusal") return libraryError(error);

    if (failure === "child") {
      const failed = new ChildFailedError(this.name, this.#task, error);
      if (delivery.is_permanent) makeFinal(failed);
      return failed;
    }

    if (!delivery.is_recorded) return new StepFailedError(this.name, error, { cause: this.thrown });
    const cause = delivery.cause && restoreCause(factsOf(bytesOf(data, delivery.cause)));
    return new StepFailedError(this.name, error, cause === undefined ? undefined : { cause });
  }
}
