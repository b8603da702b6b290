// The released names, options and results, as code that must compile against the installed package.
// See tests/fixtures/surface/README.md.
import * as q from "quorate";
import { LocalCluster, type LocalClusterOptions } from "quorate/testing";

/** Compiles only if the value has this type, and an object literal has no unknown key. */
declare function is<T>(value: T): void;
declare function some<T>(): T;

const [text, number, flag] = [some<string>(), some<number>(), some<boolean>()];
const [bytes, signal] = [some<Uint8Array>(), some<AbortSignal>()];
const [names, oneOrMore] = [some<readonly string[]>(), some<string | readonly string[]>()];
const input = some<unknown>();

// Options. Each may be left out.
const connect = { url: oneOrMore, token: text, caCert: text, namespace: text, timeoutMs: number };
const wait = { timeoutMs: number, signal };
/** Like `is`, and also checks that every key of the value is an optional key of the type. */
declare function options<T>(): <V extends T>(
  value: V & Record<Exclude<keyof V, keyof T>, never>,
  none: T,
) => void;
options<q.ClientOptions>()(connect, {});
options<q.WaitOptions>()(wait, {});
options<q.WorkerOptions>()(
  {
    ...connect,
    name: text,
    concurrency: number,
    queues: names,
    swarms: names,
    calls: flag,
    standbyFor: text,
    drainTimeoutMs: number,
    logger: some<{ warn(message: string): void }>(),
  },
  {},
);
options<q.SubmitOptions>()(
  {
    key: text,
    queue: text,
    priority: number,
    labels: some<Record<string, string>>(),
    delayMs: number,
    notBefore: new Date(),
    deadline: new Date(),
    attempts: number,
    backoffMs: number,
    backoffMaxMs: number,
    queueTimeoutMs: number,
    startTimeoutMs: number,
    runTimeoutMs: number,
    heartbeatTimeoutMs: number,
    fields: some<Record<string, unknown>>(),
  },
  {},
);
options<q.CallOptions>()({ ...wait, idempotent: flag, key: text }, {});
options<q.BroadcastOptions>()({ ...wait, capability: text, replies: flag, first: number }, {});
const condition = { ifVersion: number, ifModified: text };
options<q.DeleteOptions>()(condition, {});
options<q.PutOptions>()({ ...condition, ifAbsent: flag, lease: { id: text } }, {});
options<q.WatchOptions>()({ prefix: flag, after: text, signal }, {});
options<q.LockOptions>()({ ...wait, ttlMs: number }, {});

// The client. Each method is called with the fewest and with the most arguments.
const client = new q.Client();
new q.Client(some<q.ClientOptions>()).close();
const query = some<Record<string, string | number | boolean | readonly string[] | undefined>>();
is<unknown>(await client.request(text, text));
is<Date>(await client.request<Date>(text, text, input, query));
is<string>(await client.submit(oneOrMore));
is<string>(await client.submit(oneOrMore, input, some<q.SubmitOptions>()));
is<q.Task>(await client.task(text));
is<q.Task>(await client.wait(text));
is<q.Task>(await client.wait(text, some<q.WaitOptions>()));
is<q.Payload>(await client.result(text));
is<q.Payload>(await client.result(text, some<q.WaitOptions>()));
is<Promise<void>>(client.cancel(text));
is<q.Payload>(await client.call(oneOrMore));
is<q.Payload>(await client.call(oneOrMore, input, some<q.CallOptions>()));
is<q.Broadcast>(await client.broadcast(text));
is<q.Broadcast>(await client.broadcast(text, input, some<q.BroadcastOptions>()));
is<string>(await client.putBlob(bytes));
is<Uint8Array>(await client.getBlob(text));
is<q.Entry | undefined>(await client.get(text));
is<string>(await client.put(text, input));
is<string>(await client.put(text, input, some<q.PutOptions>()));
is<boolean>(await client.delete(text));
is<boolean>(await client.delete(text, some<q.DeleteOptions>()));
is<q.Listing>(await client.keys());
is<q.Listing>(await client.keys(text));
const operations = some<readonly object[]>();
is<{ held: boolean; results: unknown[] }>(await client.txn(operations, operations));
is<{ held: boolean }>(await client.txn(operations, operations, operations));
is<AsyncGenerator<q.Change, void>>(await client.watch(text));
is<AsyncGenerator<q.Change, void>>(await client.watch(text, some<q.WatchOptions>()));
is<q.Lease>(await client.lease(text));
is<q.Lease>(await client.lease(text, { ttlMs: number }));
is<q.Lock>(await client.lock(text));
is<q.Lock>(await client.lock(text, some<q.LockOptions>()));
is<number>(await client.withLock(text, (lock: q.Lock) => lock.token));
is<number>(await client.withLock(text, async () => number, some<q.LockOptions>()));

// The worker.
const worker = new q.Worker();
is<string>(new q.Worker(some<q.WorkerOptions>()).name);
is<q.Handler>(some<(job: q.Job) => unknown>());
is<q.Worker>(worker.task(text, some<q.Handler>()));
is<Promise<void>>(worker.run());
is<Promise<void>>(worker.run({ handleSignals: flag }));
worker.stop();
is<number>(q.withTraceparent(some<string | undefined>(), () => number));

type Payload = { data: Uint8Array; text: string; json<T>(): T };
type Held = { signal: AbortSignal; lost: boolean; release(): Promise<void> };
type Absent = { name: string; reason: string }[];
type State = "queued" | "leased" | "retrying" | "completed" | "dead-letter" | "cancelled";
type Stored = { text: string } | { base64: string } | { blob: string; size: number };

// Results. An optional field is read, because a type without it would be assignable too.
is<Payload>(new q.Payload(bytes));
is<Payload & { key: string; version: number; modified: string }>(
  new q.Entry({ key: text, value: { text }, version: number, modified: text }),
);
const job = new q.Job(bytes, {
  id: text,
  capability: text,
  contentType: text,
  attempt: number,
  labels: {},
  signal,
});
is<Payload & { id: string; capability: string; contentType: string; attempt: number }>(job);
is<{ labels: Record<string, string>; signal: AbortSignal }>(job);
is<[string?, number?, string?]>([job.traceparent, job.token, job.swarm]);
is<Held & { id: string }>(some<q.Lease>());
is<Held & { lease: q.Lease; token: number }>(some<q.Lock>());
is<unknown[]>([q.Lease, q.Lock]);
is<State>(some<q.TaskState>());
is<q.TaskState>(some<State>());
const task = some<q.Task>();
is<{ id: string; state: State; attempts: number; failures: number; created: number }>(task);
is<Record<string, unknown>>(task.spec);
is<[string?, Stored?, number?]>([task.error, task.result, task.finished]);
is<{ entries: q.Entry[]; revision: string }>(some<q.Listing>());
const [change, reply] = [some<q.Change>(), some<q.Reply>()];
is<[string, string, q.Entry?]>([change.key, change.revision, change.entry]);
is<[string, q.Payload?, string?]>([reply.name, reply.result, reply.error]);
is<{ delivered: number; replies: q.Reply[]; missing: Absent; unanswered: Absent }>(
  some<q.Broadcast>(),
);

// The inputs of routing policies.
const routing = { routingKey: text, cost: number, labels: { zone: text } };
const metrics = { queue: number, unknown: null };
options<q.CallOptions>()(routing, {});
options<q.SubmitOptions>()(routing, {});
options<q.SpawnOptions>()(routing, {});
options<q.ScheduleOptions>()(routing, {});
options<q.WorkerOptions>()({ labels: { zone: text }, weight: number, metrics: () => metrics }, {});
options<q.WorkerOptions>()({ metrics: async () => metrics }, {});
is<void>(some<q.Worker>().reportMetrics(metrics));
is<Promise<q.Agent[]>>(some<q.Client>().agents({ capability: text }));

// Fairness keys, quotas and overlap rules.
const overlap = some<"allow" | "skip" | "queue" | "cancel">();
options<q.SubmitOptions>()({ fairnessKey: text }, {});
options<q.SpawnOptions>()({ fairnessKey: text }, {});
options<q.ScheduleOptions>()({ fairnessKey: text, overlap }, {});
is<q.GraphTask>({ capability: text, fairnessKey: text });
is<[string?, string?]>([job.fairnessKey, q.fairnessKeyOf(task)]);
is<q.Overlap>(overlap);
is<typeof overlap>(q.overlapOf(some<q.Schedule>()));
const limits = { running: number, waiting: number, rate: text, burst: number, weight: number };
options<q.QuotaOptions>()({ ...limits, queue: text, key: text, ordered: flag }, {});
is<Promise<void>>(client.setQuota(text, some<q.QuotaOptions>()));
is<q.Quota[]>(await client.quotas());
is<{ name: string; namespace: string; quota: q.QuotaOptions }>(await client.quota(text));
is<{ running: number; waiting: number }>(some<q.Quota>().usage);
is<Promise<void>>(client.removeQuota(text));
const caps = { keys: number, key_bytes: number, leases: number, locks: number, swarms: number };
options<q.StoredAmounts>()({ ...caps, idempotency_keys: number, schedules: number }, {});
options<q.QuotaOptions>()({ stored: some<q.StoredAmounts>() }, {});
is<q.StoredAmounts | undefined>(some<q.Quota>().usage.stored);

// Submitting, finding and controlling tasks.
const filters = {
  state: some<State>(),
  queue: text,
  labels: some<Record<string, string | null>>(),
  capability: oneOrMore,
};
options<q.TaskFilters>()(filters, {});
options<q.TaskListOptions>()({ ...filters, roots: flag, newest: flag, limit: number }, {});
options<q.CancelOptions>()({ graceMs: number }, {});
is<string>(await client.submit(oneOrMore, input, { signal }));
is<string[]>(await client.submitMany(oneOrMore, some<Iterable<unknown>>()));
is<string[]>(await client.submitMany(oneOrMore, [], some<q.SubmitOptions>()));
is<AsyncGenerator<q.Task, void>>(client.tasks());
is<AsyncGenerator<q.Task, void>>(client.tasks(some<q.TaskListOptions>()));
is<Promise<void>>(client.cancel(text, some<q.CancelOptions>()));
is<number>(await client.cancelAll({}));
is<number>(await client.cancelAll({ ...filters, graceMs: number, all: flag }));
is<Promise<void>>(client.retry(text));
is<q.Retried>(await client.retryAll());
is<{ count: number; skipped: number }>(await client.retryAll(some<q.TaskFilters>()));
is<Promise<void>>(client.remove(text));
const why: q.Explanation = await client.why(text);
is<[string, string, (string | null)?, boolean?]>([why.task, why.trace, why.waits, why.suspected]);
for (const decision of why.decisions) {
  is<{ agent: number; token: number; at: number; policy: string }>(decision);
  is<string | null | undefined>(decision.ended);
}
for (const recovery of why.recoveries ?? []) {
  is<{ token: number; policy: string; actions: string[] }>(recovery);
  is<number | null | undefined>(recovery.delay_ms);
}

// Progress, streamed output and retrying later.
is<q.Progress | undefined>(await client.progress(text));
is<{ done: number; note: string }>(some<q.Progress>());
is<AsyncGenerator<q.OutputChunk, void>>(client.follow(text));
is<AsyncGenerator<q.OutputChunk, void>>(client.follow(text, some<q.WaitOptions>()));
is<{ data: Uint8Array; text: string; attempt: number; offset: number }>(some<q.OutputChunk>());
is<q.ReplyStream>(client.stream(oneOrMore));
is<AsyncIterable<Uint8Array>>(client.stream(oneOrMore, input, some<q.CallOptions>()));
const replyStream = new q.ReplyStream(some<AsyncGenerator<Uint8Array, void>>());
is<AsyncGenerator<string, void>>(replyStream.text());
is<q.Job>(some<q.RunningJob>());
some<q.RunningJob>().progress(number);
some<q.RunningJob>().progress(number, text);
job.progress(number, text);
is<Error>(new q.RetryLater(number));
is<{ delayMs: number; reason: string }>(new q.RetryLater(number, text));

// Workflows.
type Placement = "queue" | "priority" | "labels" | "fields";
type Retries = "attempts" | "backoffMs" | "backoffMaxMs";
type Timeouts = "queueTimeoutMs" | "startTimeoutMs" | "runTimeoutMs" | "heartbeatTimeoutMs";
type Times = "delayMs" | "notBefore" | "deadline";
const taskOptions = some<Pick<q.SubmitOptions, Placement | Retries | Timeouts | Times>>();
options<q.StepOptions>()({ retries: number, backoffMs: number }, {});
options<q.SpawnOptions>()({ ...taskOptions, detached: flag }, {});
is<q.Worker>(worker.task(text, some<(job: q.WorkflowJob) => unknown>()));
const flow = some<q.WorkflowJob>();
is<q.RunningJob & q.Workflow>(flow);
is<number>(await flow.step(text, () => number));
is<number>(await flow.step(text, async () => number, some<q.StepOptions>()));
is<string>(flow.key(text));
is<q.Child>(flow.spawn(text, oneOrMore));
is<{ name: string }>(flow.spawn(text, oneOrMore, input, some<q.SpawnOptions>()));
is<q.ChildResult>(await some<q.Child>());
is<Payload & { name: string; id: string }>(new q.ChildResult(bytes, text, text));
const children = some<Iterable<q.Child>>();
is<q.ChildResult[]>(await flow.all(children));
is<PromiseSettledResult<q.ChildResult>[]>(await flow.allSettled(children));
is<q.ChildResult>(await flow.first(children));
is<q.Payload>(await flow.waitForSignal(text));
is<q.Payload | undefined>(await flow.waitForSignal(text, {}));
is<q.Payload | undefined>(await flow.waitForSignal(text, { timeoutMs: number }));
is<Promise<void>>(flow.sleep(text, number));
is<q.Payload>(await flow.result(text));

// Typed values, mixed waits and changed code.
options<q.TaskOptions>()({ strict: flag, stepRetries: number }, {});
options<q.StepOptions>()({ timeoutMs: number }, {});
is<q.Worker>(worker.task(text, some<(job: q.TaskJob) => unknown>(), some<q.TaskOptions>()));
const taskJob = some<q.TaskJob>();
const schema = some<q.Schema<Date>>();
is<q.WorkflowJob & { cancelling: boolean }>(taskJob);
is<q.Schema<Date>>({ "~standard": { validate: () => ({ value: new Date() }) } });
is<Date>(taskJob.parse(schema));
is<boolean>(await taskJob.patched(text));
is<Date>(await taskJob.step(text, () => input, { schema }));
is<Date>(await taskJob.step(text, (it: AbortSignal) => it.aborted, { schema, timeoutMs: number }));
is<boolean>(await taskJob.step(text, (it: AbortSignal) => it.aborted, { timeoutMs: number }));
const mix = [some<Promise<number>>(), some<q.Child>()] as const;
is<[number, q.ChildResult]>(await taskJob.all(mix));
is<PromiseSettledResult<number | q.ChildResult>[]>(await taskJob.allSettled(mix));
is<q.Winner<number | q.ChildResult>>(await taskJob.first(mix));
is<Payload & { name: string; value: number }>(new q.Winner(bytes, text, number));
is<q.ReplayProblem[]>(await worker.checkReplay());
is<q.ReplayProblem[]>(await worker.checkReplay({ timeoutMs: number }));
is<{ id: string; capability: string; reason: string }>(some<q.ReplayProblem>());
is<Promise<void>>(client.retry(text, { from: text }));
options<q.TaskListOptions>()({ key: text }, {});

options<Partial<q.GraphTask>>()(
  { ...taskOptions, capability: oneOrMore, input, after: oneOrMore },
  {},
);
is<{ first: string }>(await client.submitGraph({ first: some<q.GraphTask>() }));
is<{ first: string }>(await client.submitGraph({ first: some<q.GraphTask>() }, { key: text }));
is<Promise<void>>(client.signal(text, text));
is<Promise<void>>(client.signal(text, text, input));
is<[q.WorkflowSummary?, q.Waiting?]>([task.workflow, task.waiting]);
const summary = some<q.WorkflowSummary>();
is<{ entries: number; settled: number; cancelling: boolean }>(summary);
is<[string?, string?]>([summary.parent, summary.name]);
is<{ need: number; on: string[] }>(some<q.Waiting>());
type Kind = "step" | "child" | "signal" | "sleep" | "dependency" | "cancel";
is<Kind>(some<q.EntryKind>());
is<q.EntryKind>(some<Kind>());
is<q.JournalEntry[]>(await client.journal(text));
const entry = some<q.JournalEntry>();
is<{ name: string; kind: Kind; seq: number; created: number }>(entry);
is<[number?, Stored?, string?]>([entry.settled, entry.value, entry.error]);
is<[boolean?, string?, number?]>([entry.timed_out, entry.task, entry.due]);
is<q.TaskTree>(await client.tree(text));
is<{ truncated: boolean }>(await client.tree(text, { limit: number }));
for (const node of some<q.TaskTree>().tasks) {
  is<{ id: string; depth: number; state: State; capabilities: string[]; created: number }>(node);
  is<[number?, string?]>([node.finished, node.error]);
  is<[q.WorkflowSummary?, q.Waiting?]>([node.workflow, node.waiting]);
}

// Queues and schedules.
is<q.Queue[]>(await client.queues());
const queue: q.Queue = await client.queue(text);
is<{ name: string; namespace: string; paused: boolean; depth: number; delayed: number }>(queue);
is<{ counts: Partial<Record<State, number>>; oldest_age_ms: number | null }>(queue);
is<Promise<void>[]>([client.pauseQueue(text), client.resumeQueue(text)]);
const repeated = some<Pick<q.SubmitOptions, Placement | Retries | Timeouts>>();
options<q.ScheduleOptions>()({ ...repeated, timeZone: text, paused: flag }, {});
is<q.Schedule>(await client.addSchedule(text, text, oneOrMore));
is<q.Schedule>(await client.addSchedule(text, text, oneOrMore, input, some<q.ScheduleOptions>()));
is<q.Schedule[]>(await client.schedules());
const schedule: q.Schedule = await client.schedule(text);
is<{ name: string; namespace: string; cron: string; time_zone: string; paused: boolean }>(schedule);
is<{ task: Record<string, unknown>; created: number; fired: number }>(schedule);
is<(number | null)[]>([schedule.next, schedule.last, schedule.last_missed]);
is<string | null>(schedule.last_task);
is<Promise<void>[]>([client.pauseSchedule(text), client.resumeSchedule(text)]);
is<Promise<void>>(client.removeSchedule(text));

// Swarms and gossip keys.
const swarm: q.Swarm = await client.swarm(text);
is<{ name: string; namespace: string; leader: q.SwarmLeader | null }>(swarm);
is<{ id: number; name: string; node: number; hosted: boolean; status: string }[]>(swarm.members);
is<{ agent: number; name: string; incarnation: number; token: number; since: number }>(
  some<q.SwarmLeader>(),
);
is<q.SwarmLeader | undefined>(await client.swarmLeader(text));
is<AsyncGenerator<q.SwarmLeader | undefined, void>>(client.watchSwarmLeader(text));
is<AsyncGenerator<q.SwarmLeader | undefined, void>>(client.watchSwarmLeader(text, { signal }));
options<q.LeaderCallOptions>()({ ...wait, capability: text }, {});
is<q.Payload>(await client.callLeader(text));
is<q.Payload>(await client.callLeader(text, input, some<q.LeaderCallOptions>()));
options<q.GossipDeleteOptions>()({ clock: text }, {});
options<q.GossipPutOptions>()({ clock: text, lww: flag, ttlMs: number }, {});
options<q.GossipWatchOptions>()({ initial: flag, signal }, {});
is<q.GossipEntry | undefined>(await client.gossipGet(text));
is<q.GossipWritten>(await client.gossipPut(text, input));
is<q.GossipWritten>(await client.gossipPut(text, input, some<q.GossipPutOptions>()));
is<q.GossipWritten>(await client.gossipDelete(text));
is<q.GossipWritten>(await client.gossipDelete(text, some<q.GossipDeleteOptions>()));
is<q.GossipEntry[][]>([await client.gossipKeys(), await client.gossipKeys(text)]);
is<AsyncGenerator<q.GossipEntry, void>>(await client.gossipWatch());
is<AsyncGenerator<q.GossipEntry, void>>(
  await client.gossipWatch(text, some<q.GossipWatchOptions>()),
);
is<{ key: string; values: q.Payload[]; clock: string }>(some<q.GossipEntry>());
is<[number, string?]>([some<q.GossipWritten>().siblings, some<q.GossipWritten>().clock]);

// The local cluster for tests.
options<LocalClusterOptions>()({ binary: text, timeoutMs: number }, {});
const local: LocalCluster = await LocalCluster.start();
is<{ url: string; token: string }>(await LocalCluster.start(some<LocalClusterOptions>()));
is<q.Client[]>([local.client(), local.client(some<q.ClientOptions>())]);
is<q.Worker[]>([local.worker(), local.worker(some<q.WorkerOptions>())]);
is<Promise<void>[]>([local.skipTime(number), local.skipTime(number, { namespace: text })]);
is<Promise<void>>(local.stop());

// Errors.
const error = new q.QuorateError(text, text, number, text);
is<Error & { kind: string; transient: boolean }>(error);
is<[number?, string?]>([error.status, error.trace]);
is<(new (message: string, kind: string) => q.QuorateError)[]>([
  q.QuorateError,
  q.ConflictError,
  q.NotFoundError,
  q.TaskFailedError,
  q.TimedOutError,
  q.UnavailableError,
]);
is<Error>(new q.PermanentError(text));
const partial = new q.SubmitManyError(error, some<readonly (string | undefined)[]>(), text);
is<q.QuorateError & { ids: readonly (string | undefined)[]; key: string }>(partial);
is<Error & { step: string; reason: string }>(new q.StepFailedError(text, text));
is<Error>(new q.StepFailedError(text, text, { cause: input }));
const childFailed = new q.ChildFailedError(text, text, text);
is<q.PermanentError & { child: string; id: string; reason: string }>(childFailed);
is<q.PermanentError>(new q.CancelledError(text));
is<string>(error.code);

// Sessions.
options<q.SessionSettings>()({ idleExpiryMs: number, eventRetentionMs: number }, {});
const session: q.Session = client.session(text, text);
is<{ capability: string; name: string }>(client.session(text, text, some<q.SessionSettings>()));
is<q.Session>(new q.Session(client, text, text));
is<q.Session>(new q.Session(client, text, text, some<q.SessionSettings>()));
is<AsyncGenerator<q.SessionInfo, void>>(client.sessions());
is<AsyncGenerator<q.SessionInfo, void>>(client.sessions({ capability: text }));
is<string>(await session.send());
is<string>(await session.send(input, { ...some<q.SubmitOptions>(), signal }));
is<string[]>([await session.signal(text), await session.signal(text, input, { turn: text })]);
is<Record<string, unknown>>(await session.state());
is<Date | undefined>(await session.state<Date>(text));
is<number>(await session.state(text, number));
is<Promise<void>>(session.configure(some<q.SessionSettings>()));
is<Promise<void>[]>([session.delete(), session.delete({ force: flag })]);
const info: q.SessionInfo = await session.info();
is<{ namespace: string; capability: string; name: string; created: number; active: number }>(info);
is<{ events_ms: number; state_keys: number; state_bytes: number; offset: number }>(info);
is<{ ended_turns: number; open_turns: number }>(info);
is<[number?, string?, string[]?]>([info.idle_ms, info.current, info.awaits]);
for (const turn of info.turns ?? []) {
  is<[string, State, number, string?]>([turn.task, turn.state, turn.at, turn.error]);
}

// The handler of a turn.
options<q.SessionOptions<Date>>()({ schema, strict: flag, stepRetries: number }, {});
const handleTurn = some<(job: q.SessionJob, message: Date) => unknown>();
is<q.Worker>(worker.session(text, handleTurn));
is<q.Worker>(worker.session(text, handleTurn, some<q.SessionOptions<Date>>()));
is<q.EmittingJob & { session: string }>(some<q.SessionJob>());
const state: q.SessionState = some<q.SessionJob>().state;
is<Date | undefined>(await state.get<Date>(text));
is<number>(await state.get(text, number));
is<Date | null>(await state.get(text, null, { schema }));
is<string[]>(await state.keys());
state.set(text, input);
state.delete(text);

// Events, and messages from a task to a session.
options<q.SendOptions>()({ ...taskOptions, ...routing, fairnessKey: text }, {});
options<q.EventsOptions>()({ after: number, follow: flag, signal }, {});
is<q.Worker>(worker.task(text, some<(job: q.EmittingJob) => unknown>()));
const emitting = some<q.EmittingJob>();
is<[q.TaskJob, string?]>([emitting, emitting.session]);
emitting.emit(input);
is<Promise<void>>(emitting.send(text, text, text));
is<Promise<void>>(emitting.send(text, text, text, input, some<q.SendOptions>()));
type Events = AsyncGenerator<q.TaskEvent, void>;
is<Events[]>([client.events(text), client.events(text, some<q.EventsOptions>())]);
is<Events[]>([session.events(), session.events(some<q.EventsOptions>())]);
const event = new q.TaskEvent({ offset: number, kind: some<"data" | "drop" | "end">() });
is<Payload & { offset: number; kind: string; drops(offset: number): boolean }>(event);
is<readonly (readonly [number, number])[]>(event.dropped);
is<[string?, State?, string?]>([event.task, event.state, event.error]);

// Submitting and waiting in one call, and removing a tree.
is<q.Payload>(await client.run(oneOrMore));
is<q.Payload>(await client.run(oneOrMore, input, { key: text, timeoutMs: number, signal }));
options<q.TaskListOptions>()({ waiting: flag }, {});
options<q.RemoveOptions>()({ tree: flag }, {});
is<Promise<void>>(client.remove(text, some<q.RemoveOptions>()));

// Token files, caps, and the records of queues, schedules and agents.
options<q.ClientOptions>()({ tokenFile: text }, {});
options<q.WorkerOptions>()({ tokenFile: text }, {});
options<q.StoredAmounts>()({ deployments: number, blob_bytes: number }, {});
is<[number?, q.Overlap?]>([queue.demand, schedule.overlap]);
is<q.Metrics>(metrics);
for (const agent of await client.agents()) {
  is<{ id: number; status: string; spec: { name: string; namespace: string } }>(agent);
  is<{ capabilities: string[]; slots: number; hosted: boolean }>(agent.spec);
  is<[Record<string, string>?, number?]>([agent.labels, agent.weight]);
  is<[q.Metrics?, number?]>([agent.metrics, agent.metrics_age_ms]);
}

// Versions of code, and paused runs.
const onFailure = some<"pause" | "fail">();
is<q.OnFailure>(onFailure);
options<q.WorkerOptions>()({ version: text, onFailure }, {});
options<q.TaskOptions>()({ onFailure }, {});
options<q.RetryFilters>()({ ...some<q.TaskFilters>(), paused: flag }, {});
options<q.TaskListOptions>()({ paused: flag }, {});
is<q.Retried>(await client.retryAll({ paused: flag }));
is<[q.RunSummary?, q.RunSummary?]>([task.run, why.run]);
const run = some<q.RunSummary>();
is<[string?, boolean?, number?]>([run.version, run.pauses, run.paused]);
is<{ step: string; tries: number; error: string } | undefined>(run.failing);
is<[boolean?, string?]>([run.cancel?.stop, run.cancel?.outcome]);
is<q.RunSummary>({
  cancel: { outcome: some<"compensated" | "completed" | "failed" | "out-of-time" | "aborted">() },
});
is<number | undefined>(run.stored_outside_steps);
is<[string?, number?]>([some<q.Agent>().version, some<q.Agent>().version_runs]);

// Stopping a turn, and the steps that a stop interrupts.
is<(string | undefined)[]>([await session.stop(), await session.stop({ turn: text })]);
options<q.StepOptions>()({ interruptible: flag }, {});
is<boolean>(await taskJob.step(text, (it: AbortSignal) => it.aborted, { interruptible: true }));
is<Date>(await taskJob.step(text, (it: AbortSignal) => it, { schema, interruptible: true }));
is<{ events: unknown[]; inDoubt: string[] }>(new q.CancelledError());
is<Error>(new q.CancelledError(text, { cause: input, events: [input], inDoubt: [text] }));

// Lists in a session's state, and saves.
const savable: q.SavableState = some<q.SessionJob>().state;
savable.append(text, input);
is<Promise<void>>(savable.save());
is<q.LastOptions>({ last: number });
is<Date[]>(await savable.get(text, some<Date[]>(), { last: number }));
is<unknown[] | undefined>(await savable.get(text, undefined, { last: number }));
is<Date | null>(await savable.get(text, null, { last: number, schema }));
is<Date[]>(await session.state(text, some<Date[]>(), { last: number }));
is<unknown[] | undefined>(await session.state(text, undefined, { last: number }));

// Tickets, recent turns, and the search and status of sessions.
const allow = some<readonly ("events" | "send" | "stop")[]>();
options<q.TicketOptions>()({ ttl: some<number | string>(), allow, signals: names }, {});
is<q.SessionTicket>(await session.ticket());
is<{ token: string; expires: number }>(await session.ticket(some<q.TicketOptions>()));
options<q.SessionEventsOptions>()({ after: number, follow: flag, signal, lastTurns: number }, {});
is<Events>(session.events({ lastTurns: number }));
is<AsyncGenerator<q.SessionInfo, void>>(client.sessions({ search: text }));
type Status = "idle" | "queued" | "running" | "waiting" | "retrying" | "paused" | "stopping";
is<q.SessionStatus>(some<Status>());
is<q.SessionStatus | undefined>(info.status);

// Durations as text.
is<Promise<void>>(taskJob.sleep(text, text));
is<Promise<void>>(local.skipTime(text));
