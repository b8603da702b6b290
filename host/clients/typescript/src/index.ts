/**
 * Client and worker library for Quorate. Start with {@link Worker} or {@link Client}.
 *
 * A method takes its options as a last argument. Durations are in milliseconds. A record that the
 * API returns keeps the API's field names, and its times are microseconds since 1970.
 *
 * A task's handler gets an {@link EmittingJob}, which also has the members of {@link TaskJob},
 * {@link Workflow}, {@link RunningJob} and {@link Job}. A session's handler gets a
 * {@link SessionJob}, which adds the state.
 *
 * ## Values of the wrong type
 *
 * An input or value is bytes, text or a JSON value. A `BigInt` or a circular reference is always an
 * error. The following values are an error too, as in a step's result, except in `submit`, calls,
 * `broadcast`, `put`, `txn`, `request` and a handler's return value. There, they are converted:
 *
 * - A typed array inside an object becomes an object with a key for each index: `{"0": 1, "1": 2}`.
 * - A `Map`, `Set`, `Error`, `Promise` or `NaN` becomes the output of `JSON.stringify`, which is
 *   `{}` or `null`. A warning names its path.
 *
 * An option of the wrong type is an error that names the option. These only get a warning:
 *
 * - A duration in a string, such as `"5000"`, is that number of milliseconds.
 * - Any other `drainTimeoutMs`, or `timeoutMs` of `wait`, `result` and `follow`, is ignored.
 * - `NaN` as a task's backoff or timeout is ignored.
 *
 * Each warning appears once, as a process warning named `QuorateWarning`. A warning about a
 * handler's return value goes to the worker's `logger`.
 */

export { Client } from "./client.js";
export type * from "./options.js";
export * from "./errors.js";
export { TaskEvent } from "./events/reader.js";
export { Job, RetryLater, type Handler, type RunningJob } from "./job.js";
export { fairnessKeyOf, overlapOf } from "./labels.js";
export { Lease, Lock } from "./lease.js";
export type * from "./records.js";
export { ReplyStream } from "./reply-stream.js";
export type { Schema } from "./schema.js";
export type * from "./session/api.js";
export { Session } from "./session/session.js";
export { withTraceparent } from "./trace.js";
export { Entry, Payload } from "./values.js";
export type { Broadcast, Change, Listing, Reply, Task, TaskState } from "./values.js";
export type { GossipEntry, GossipWritten, OutputChunk, Progress } from "./values.js";
export type { RunSummary, Waiting, WorkflowSummary } from "./values.js";
export { Worker } from "./worker.js";
export * from "./workflow/api.js";
