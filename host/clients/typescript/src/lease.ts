/** Leases that keep themselves alive, and the locks that they hold. */

import { duration, timeLimit } from "./checks.js";
import { ConflictError, LockLostError, TimedOutError } from "./errors.js";
import { currentHolder, type HeldLock, underLock } from "./held.js";
import type { LockOptions } from "./options.js";
import { hasEnded, isTransient } from "./problems.js";
import { sleep, waitAtMost, within } from "./time.js";
import { segment, type Transport } from "./transport.js";

// A waiter repeats its request after this time, which bounds its wait at a silent node.
const LOCK_WAIT_MS = 60_000;
// The time beyond a lock's timeout in which a node may still report it, and revoke the lease.
const LOCK_GRACE_MS = 500;
// The time for which a caller that has given up waits for the revocation, which then goes on alone.
const REVOKE_WAIT_MS = 200;
// The time for the keepalive before a lock's release. Without an answer, the local clock decides.
const LAST_KEEP_MS = 1_000;
// The longest TTL that is granted without an idempotency key. A shard keeps each key for minutes,
// which would limit the rate of locks. Without a key, a retry can leave a spare lease that holds
// nothing, but counts towards the limits on leases until it expires.
const UNKEYED_TTL_MS_MAX = 60_000;
const KEPT = { term_ms: "number" } as const;

/** A lease. Keys that are attached to it are deleted when it ends. */
export class Lease {
  /** @internal */
  isReleased = false;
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
    this.isReleased = true;
    this.#ended.abort(new ConflictError(`lease ${this.id} was released`, "conflict"));
    const [path, timeoutMs] = [`/v1/leases/${this.id}`, Math.min(this.ttlMs, this.http.timeoutMs)];
    const query = this.http.scope();
    await this.http.json({ method: "DELETE", path, query, timeoutMs }).catch(() => undefined);
  }

  /**
   * @internal Like `lost`, but also asks the cluster. The lease may have been revoked since its last
   * keepalive, and this process's clock stands still while its machine is suspended.
   */
  async hasLapsed(): Promise<boolean> {
    if (this.lost) return true;

    const path = `/v1/leases/${this.id}/keep`;
    try {
      await this.http.json({ method: "POST", path, timeoutMs: LAST_KEEP_MS, shape: KEPT });
      return false;
    } catch (error) {
      return hasEnded(error);
    }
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
  readonly #holder = currentHolder();
  readonly #held: HeldLock;

  private constructor(
    readonly lease: Lease,
    readonly token: number,
    name: string,
  ) {
    this.#held = {
      name,
      get isReleased() {
        return lease.isReleased;
      },
      abandon: () => void lease.release(),
    };
  }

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
          if (status.holds && !lease.lost) return new Lock(lease, status.holds.token, name);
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
      await waitAtMost(REVOKE_WAIT_MS, lease.release());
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

  /** Throws `LockLostError` if the lock was lost before, because the work under it was not safe. */
  async release(): Promise<void> {
    const { lease } = this;
    this.#holder?.locks.delete(this.#held);
    if (lease.isReleased) return lease.release();

    // The caller's next step may begin while this method still waits.
    lease.isReleased = true;
    if (!(await lease.hasLapsed())) return lease.release();

    const loss = new LockLostError(
      `the lock "${this.#held.name}" was lost before its release, so another client may have held ` +
        "it meanwhile; check the work that was done under it",
      "conflict",
    );
    if (this.#holder) this.#holder.loss ??= loss;
    await waitAtMost(REVOKE_WAIT_MS, lease.release());
    throw loss;
  }

  /** @internal Makes the lock count for all of the calling handler or step, until its release. */
  holdWithoutBlock(): this {
    this.#holder?.locks.add(this.#held);
    return this;
  }

  /** @internal Runs `body` and releases the lock. */
  async holdDuring<T>(body: () => T | Promise<T>): Promise<T> {
    let value: T;
    try {
      // A promise that `body` returns has to be awaited under the lock too.
      value = await underLock(this.#held, async () => body());
    } catch (error) {
      // The block's own error already says that its work is incomplete.
      await this.release().catch(() => undefined);
      throw error;
    }

    await this.release();
    return value;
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
  const query = http.scope({ keep_place: waitMs > 0 });
  return http.json<LockStatus>({ ...request, query }, body);
}
