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
 * An input or value is bytes, text or a JSON value, in which a `Date` becomes a string. Whatever JSON
 * would lose is an error that names its path: a `Map`, `Set`, `Error`, `Promise`, `BigInt` or `NaN`,
 * a typed array inside an object, or a circular reference. The results of steps and a session's
 * state keep most of these.
 *
 * An option of the wrong type is an error that names the option.
 */

export { Client } from "./client.js";
export type * from "./options.js";
export * from "./errors.js";
export { TaskEvent } from "./events/reader.js";
export { Job, RetryLater, type Handler, type RunningJob } from "./job.js";
export { Lease, Lock } from "./lease.js";
export { overlapOf } from "./records.js";
export type * from "./records.js";
export { ReplyStream } from "./reply-stream.js";
export type { Schema } from "./schema.js";
export type * from "./session/api.js";
export { Session } from "./session/session.js";
export { withTraceparent } from "./trace.js";
export { Entry, fairnessKeyOf, Payload } from "./values.js";
export type { Broadcast, Change, Listing, Reply, Task, TaskState } from "./values.js";
export type { GossipEntry, GossipWritten, OutputChunk, Progress } from "./values.js";
export type { RunSummary, Waiting, WorkflowSummary } from "./values.js";
export { Worker } from "./worker.js";
export * from "./workflow/api.js";
