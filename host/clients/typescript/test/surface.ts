// The released names, options and results, as code that must compile against the installed package.
// See tests/fixtures/surface/README.md.
import * as q from "quorate";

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
