import { Payload } from "./values.js";

/** A handler's argument: the input of a task, call or broadcast, and facts about the attempt. */
export class Job extends Payload {
  declare readonly id: string;
  declare readonly capability: string;
  declare readonly contentType: string;
  /** The attempt number, from 1. */
  declare readonly attempt: number;
  declare readonly traceparent?: string;
  /** A task's fencing token. A call has none. */
  declare readonly token?: number;
  declare readonly labels: Record<string, string>;
  /** The swarm, if the job is a broadcast. */
  declare readonly swarm?: string;
  /** Aborts when the outcome is no longer wanted. */
  declare readonly signal: AbortSignal;

  constructor(data: Uint8Array, facts: Omit<Job, keyof Payload>) {
    super(data);
    Object.assign(this, facts);
  }
}

/** Returns bytes, text or a JSON value, or a promise of one. An exception fails the attempt. */
export type Handler = (job: Job) => unknown;
