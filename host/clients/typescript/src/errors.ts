import { identify } from "./copies.js";

/** A failed request. `kind` is the API's problem kind, such as `invalid` or `forbidden`. */
export class QuorateError extends Error {
  static {
    identify(this, "QuorateError");
  }

  /** The API's stable code, which refines `kind`. It is `kind` if the node has sent none. */
  code: string;
  /** @internal */
  retryAfterMs = 0;
  /** @internal Whether TLS failed although no certificate was rejected. */
  declare isBrokenHandshake?: boolean;
  /** @internal Whether the token or the CA that has failed is being replaced. */
  declare awaitsCredentials?: boolean;

  constructor(
    message: string,
    readonly kind: string,
    readonly status?: number,
    readonly trace?: string,
  ) {
    super(message);
    this.name = new.target.name;
    this.code = kind;
  }

  /** Whether the same request may succeed later or at another node. */
  get transient(): boolean {
    return this.awaitsCredentials || ["unavailable", "timeout", "busy"].includes(this.kind);
  }
}

/** The resource does not exist. */
export class NotFoundError extends QuorateError {
  static {
    identify(this, "NotFoundError");
  }
}

/** A condition is false, a lease has ended or an idempotency key was reused. */
export class ConflictError extends QuorateError {
  static {
    identify(this, "ConflictError");
  }
}

/** A lock was lost before its release, so another client may have held it at the same time. */
export class LockLostError extends ConflictError {
  static {
    identify(this, "LockLostError");
  }
}

/** A task's output has started over, so the chunks that `follow` has given are void. */
export class OutputRestartedError extends ConflictError {
  static {
    identify(this, "OutputRestartedError");
  }
}

/** No node could serve the request. A write may or may not have been applied. */
export class UnavailableError extends QuorateError {
  static {
    identify(this, "UnavailableError");
  }
}

/** The time limit passed. A write may or may not have been applied. */
export class TimedOutError extends QuorateError {
  static {
    identify(this, "TimedOutError");
  }
}

/** The awaited task ended without a result. `kind` is `dead-letter` or `cancelled`. */
export class TaskFailedError extends QuorateError {
  static {
    identify(this, "TaskFailedError");
  }
}

/**
 * `submitMany` stopped early. `kind` is that of its `cause`. To submit the rest and nothing twice,
 * call it again with the same inputs and options, and with this `key`.
 */
export class SubmitManyError extends QuorateError {
  static {
    identify(this, "SubmitManyError");
  }

  constructor(
    cause: QuorateError,
    /** For each input, its task's id, or `undefined` if it is not known to be accepted. */
    readonly ids: readonly (string | undefined)[],
    readonly key: string,
  ) {
    const accepted = `${ids.filter(Boolean).length} of ${ids.length} tasks are known to be accepted`;
    const repeat = `repeat the same inputs and options with the key "${key}"`;
    const advice = `see \`ids\`, and ${repeat} to add the rest`;
    super(`${cause.message} (${accepted}; ${advice})`, cause.kind, cause.status, cause.trace);
    this.cause = cause;
    this.code = cause.code;
  }
}

/** Throw this in a handler to fail the task or call without another attempt. */
export class PermanentError extends Error {
  static {
    identify(this, "PermanentError");
  }

  override name = "PermanentError";
}
