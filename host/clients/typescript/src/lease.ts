/** Leases that keep themselves alive, and the locks that they hold. */

import { duration, timeLimit } from "./checks.js";
import { ConflictError, TimedOutError } from "./errors.js";
import type { LockOptions } from "./options.js";
import { hasKind, isTransient } from "./problems.js";
import { sleep, waitAtMost, within } from "./time.js";
import { segment, type Transport } from "./transport.js";

// A waiter repeats its request after this time, which bounds its wait at a silent node.
const LOCK_WAIT_MS = 60_000;
// The time beyond a lock's timeout in which a node may still report it, and revoke the lease.
const LOCK_GRACE_MS = 500;
// The longest TTL that is granted without an idempotency key. A shard keeps each key for minutes,
// which would limit the rate of locks. Without a key, a retry can leave a spare lease that holds
// nothing, but counts towards the limits on leases until it expires.
const UNKEYED_TTL_MS_MAX = 60_000;
const KEPT = { term_ms: "number" } as const;

/** A lease. Keys that are attached to it are deleted when it ends. */
export class Lease {
  readonly #ended = new AbortController();

  private constructor(
    readonly id: string,
    private readonly http: Transport,
    private readonly ttlMs: number,
    private expires: number,
  ) {}

  /** @internal */
  static async grant(
    http: Transport,
    key: string,
    ttl?: number,
    signal?: AbortSignal,
  ): Promise<Lease> {
    const ttlMs = duration("ttlMs", ttl) ?? 10_000;
    const shape = { lease: "string" } as const;
    const once = ttlMs > UNKEYED_TTL_MS_MAX;

    const sent = performance.now();
    const granted = await http.json<{ lease: string }>(
      { method: "POST", path: "/v1/leases", query: http.scope(), once, shape, signal },
      { segment: key.split("/")[0], ttl_ms: ttlMs },
    );
    const lease = new Lease(granted.lease, http, ttlMs, sent + ttlMs);
    lease.#keepAlive().catch((error: unknown) => lease.#ended.abort(error));
    return lease;
  }

  /** Aborts when the lease has ended, or no keepalive has succeeded for its TTL. */
  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  /** Like `signal.aborted`, and also true right after a pause of the process. */
  get lost(): boolean {
    return this.signal.aborted || performance.now() >= this.expires;
  }

  /** Revokes the lease. If the cluster is unreachable, the lease expires by itself. */
  async release(): Promise<void> {
    this.#ended.abort(new ConflictError(`lease ${this.id} was released`, "conflict"));
    const [path, timeoutMs] = [`/v1/leases/${this.id}`, Math.min(this.ttlMs, this.http.timeoutMs)];
    const query = this.http.scope();
    await this.http.json({ method: "DELETE", path, query, timeoutMs }).catch(() => undefined);
  }

  async #keepAlive(): Promise<never> {
    const [signal, path] = [this.#ended.signal, `/v1/leases/${this.id}/keep`];
    for (;;) {
      await sleep(Math.max(this.expires - performance.now() - (this.ttlMs * 2) / 3, 20), signal);
      const sent = performance.now();
      try {
        const timeoutMs = Math.min(this.ttlMs / 3, this.lost ? Infinity : this.expires - sent);
        await this.http.json({ method: "POST", path, timeoutMs, signal, shape: KEPT });
        this.expires = sent + this.ttlMs;
      } catch (error) {
        if (!isTransient(error) || this.lost) throw error;
      }
    }
  }
}

/** A held lock. Pass the fencing `token` to the resource that the lock protects. */
export class Lock {
  private constructor(
    readonly lease: Lease,
    readonly token: number,
  ) {}

  /** @internal */
  static async acquire(http: Transport, name: string, options: LockOptions): Promise<Lock> {
    const timeoutMs = timeLimit("timeoutMs", options.timeoutMs) ?? Infinity;
    const deadline = performance.now() + timeoutMs;
    return within(timeoutMs + LOCK_GRACE_MS, options.signal, `acquire lock "${name}"`, (signal) =>
      Lock.#acquireBy(deadline, http, name, { ...options, signal }),
    );
  }

  static async #acquireBy(
    deadline: number,
    http: Transport,
    name: string,
    options: LockOptions,
  ): Promise<Lock> {
    const path = `/v1/locks/${segment(name)}`;
    const lease = await Lease.grant(http, name, options.ttlMs, options.signal);
    try {
      for (;;) {
        const waitMs = Math.ceil(Math.min(Math.max(deadline - performance.now(), 0), LOCK_WAIT_MS));
        try {
          const status = await requestLock(http, path, lease, waitMs, options.signal);
          if (status.holds && !lease.lost) return new Lock(lease, status.holds.token);
          throw new ConflictError(`the lease ended while it waited for lock "${name}"`, "conflict");
        } catch (error) {
          options.signal?.throwIfAborted();
          const isHeld = error instanceof ConflictError && waitMs === 0;
          if (!(isHeld || error instanceof TimedOutError)) throw error;
          if (performance.now() < deadline) continue;
          throw new TimedOutError(error.message, "timeout", error.status);
        }
      }
    } catch (error) {
      // If the cluster is slower than this, the release goes on in the background.
      await waitAtMost(LOCK_GRACE_MS, lease.release());
      throw error;
    }
  }

  /** Aborts when another client may hold the lock. */
  get signal(): AbortSignal {
    return this.lease.signal;
  }

  /** Whether another client may hold the lock now. */
  get lost(): boolean {
    return this.lease.lost;
  }

  release(): Promise<void> {
    return this.lease.release();
  }
}

interface LockStatus {
  holds?: { token: number };
}

/** Waits for a lock once. The lease then stays in the queue until it ends. */
async function requestLock(
  http: Transport,
  path: string,
  lease: Lease,
  waitMs: number,
  signal?: AbortSignal,
): Promise<LockStatus> {
  const request = { method: "POST", path, waitMs, signal, shape: {} };
  const body = { lease: lease.id, wait_ms: waitMs };

  if (waitMs > 0) {
    try {
      const query = http.scope({ keep_place: true });
      return await http.json<LockStatus>({ ...request, query }, body);
    } catch (error) {
      // A node of an earlier release rejects the parameter.
      if (!hasKind(error, "invalid")) throw error;
    }
  }

  return http.json<LockStatus>({ ...request, query: http.scope() }, body);
}
