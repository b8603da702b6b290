/** Client and worker library for Quorate. Start with {@link Worker} or {@link Client}. */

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
