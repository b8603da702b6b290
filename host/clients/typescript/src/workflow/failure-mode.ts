/** Decides whether a failure that no retry can repair pauses a run, or makes it a dead letter. */

import { PermanentError } from "../errors.js";
import type { OnFailure } from "../options.js";
import { withOrigin } from "../permanence.js";

/** Stops a workflow without its handler's knowledge, and pauses it even before its first step. */
export class MustPause extends PermanentError {
  /** Whether only `task retry` resumes the run, because another attempt could repeat an effect. */
  readonly untilRetry: boolean;

  constructor(message: string, options?: { untilRetry?: boolean; cause?: unknown }) {
    super(message, options);
    this.untilRetry = options?.untilRetry ?? false;
    withOrigin("library", this);
  }
}

/** The handler's option, and what one attempt has learned about its run. */
export class FailureMode {
  /** Whether this or an earlier attempt has begun a step, a child or a wait. */
  hasBegun = false;
  isCancelling = false;
  /** Set once a step has had an effect that the journal lacks. It replaces any other failure. */
  doubt?: MustPause;

  constructor(
    private readonly onFailure: OnFailure | undefined,
    private readonly isTurn: boolean,
  ) {}

  /** Whether the run pauses on failure now. */
  get pauses(): boolean {
    if (this.onFailure) return this.onFailure === "pause";
    return this.isTurn || this.hasBegun;
  }

  /** Whether the run pauses on failure once it has begun. */
  get mayPause(): boolean {
    return this.onFailure !== "fail";
  }

  /** Whether this permanent error of the library pauses the run. */
  pausesAt(error: unknown): boolean {
    if (!(error instanceof MustPause)) return this.pauses;
    // Failing a cancelled task would skip its compensation, which other code may yet run.
    return this.mayPause || this.isCancelling;
  }
}
