/** HTTP requests and streams that fail over between nodes. */

import * as http from "node:http";
import * as https from "node:https";

import type { Config } from "./config.js";
import { QuorateError, TimedOutError, UnavailableError } from "./errors.js";
import { stringify } from "./json.js";
import { LeaderHint } from "./leader-hint.js";
import { NodeChoice } from "./node-choice.js";
import { describe, foreignAnswer, fromAnswer, isOutage } from "./problems.js";
import { RoundTrip, type ServerEvent, STREAM_SILENCE_MS } from "./round-trip.js";
import { hasShape, type Shape } from "./shape.js";
import { sleep } from "./time.js";
import { currentTraceparent } from "./trace.js";
import { uniqueKey } from "./unique.js";
import { emitWarning, type Warn } from "./warnings.js";

// Nodes close a connection after 30 idle seconds, so the pool drops it well before that. Node.js 18
// tries only the first address of a name such as `localhost` unless it is told otherwise.
const AGENT = { keepAlive: true, timeout: 15_000, autoSelectFamily: true };
/** The time that a node gets beyond a call's deadline to report that the deadline has passed. */
export const CALL_GRACE_MS = 2_000;
// Tries at each node before a proxy's 413 is believed. Waiting does not raise a size limit.
const TOO_LARGE_TRIES = 3;
/** The start of the message of an error of the kind `tls`. */
export const TLS_FAILED = "TLS failed with";
const EVENT_STREAM = "text/event-stream";
const OCTET_STREAM = "application/octet-stream";
// Every response of a node has this header.
const NODE_HEADER = "quorate-trace";
// Every response of a drained or stopping node has this one.
const DRAINING_HEADER = "quorate-draining";
const PROBE_TIMEOUT_MS = 2_000;
// Without this header, a node of 0.1.0 leaves out fields such as a task's `session`.
const API_VERSION = "2";

export type Query = Record<string, string | number | boolean | readonly string[] | undefined>;

export interface Request {
  method: string;
  path: string;
  query?: Query;
  data?: Uint8Array;
  contentType?: string;
  headers?: Record<string, string>;
  /** Adds an idempotency key. */
  once?: boolean;
  /** The time for which a healthy node may hold the request. */
  waitMs?: number;
  /** Like `waitMs`, but a node's own timeout is no answer, so the request is repeated. */
  graceMs?: number;
  /** The part of `waitMs` for which a transfer may stand still. */
  stallMs?: number;
  /** Limits the sum of the pauses between attempts, so that `waitMs` goes only to the attempts. */
  pausesMsMax?: number;
  timeoutMs?: number;
  /** Passes the remaining time on to the node. */
  call?: boolean;
  /** With `false`, the request is sent again only if it cannot have had an effect. */
  repeatable?: boolean;
  /** Throws the first error. Later requests still fail over to the next node. */
  singleAttempt?: boolean;
  /** Throws the kind `busy` once every node has been tried. */
  throwsBusy?: boolean;
  /** A caller's own deadline. It ends the retries, but never an open attempt. */
  retryUntil?: number;
  /** Throws once nodes have reported this many outages. */
  outagesMax?: number;
  /** The error of an earlier request for the same write, which may have had an effect. */
  uncertain?: QuorateError;
  /** Called after each failed attempt that may have had an effect. */
  onUncertain?(): void;
  /** Tries the shard's leader first, if a node has named it. */
  toLeader?: boolean;
  /** Sends no `traceparent`, because the request serves several callers. */
  untraced?: boolean;
  signal?: AbortSignal;
  /** The JSON that a node answers with. */
  shape?: Shape;
  /** Receives the node's remarks on a request that is valid but probably mistaken. */
  warn?: Warn;
  /** Receives the headers of the successful response. */
  onHeaders?(headers: http.IncomingHttpHeaders): void;
}

export interface EventOptions {
  /** The events to yield, with the shape of each. */
  shapes: Record<string, Shape>;
  signal?: AbortSignal;
  /** Makes the request a POST, and returns the JSON for each connection. */
  body?(isRepeat: boolean): object;
  /** Sends no `traceparent`, because the stream serves several callers. */
  untraced?: boolean;
  /** Waits for as long as no node serves the stream, and not only for the client's timeout. */
  patient?: boolean;
  /** Ends with the first response that is complete. */
  isFinite?: boolean;
  /** Throws `BufferedError` if a body has not started this long after its headers. */
  greetingMs?: number;
}

/** A response's headers have arrived without the comment that the node sent with them. */
export class BufferedError extends Error {}

/** The node, the token and the CA of one attempt. */
interface Target {
  node: number;
  token?: string;
  ca?: string;
}

/** Escapes a name for a path. URL parsers would remove the names `.` and `..`. */
export function segment(name: string): string {
  if (!name) throw new QuorateError("a name or key cannot be empty", "invalid");
  if (/^\/\.\.?$/.test(name)) {
    const cause = `in a URL, "${name}" stands for the name without its slash`;
    throw new QuorateError(`${cause}; use another name`, "invalid");
  }
  return encodeURIComponent(/^\.\.?$/.test(name) ? `/${name}` : name);
}

/** Reads all pages of a listing. */
export async function collect<T>(listing: AsyncIterable<T>): Promise<T[]> {
  const items: T[] = [];
  for await (const item of listing) items.push(item);
  return items;
}

export class Transport {
  readonly nodes: NodeChoice;
  readonly #leader: LeaderHint;
  readonly #plain = new http.Agent(AGENT);
  readonly #secure = new https.Agent(AGENT);
  // The nodes whose `NODE_HEADER` has arrived. A gateway in front of the others may remove it.
  readonly #identified = new Set<number>();

  constructor(readonly config: Config) {
    this.nodes = new NodeChoice(config.urls.length, (node) => this.#isReady(node));
    this.#leader = new LeaderHint(config);
  }

  get timeoutMs(): number {
    return this.config.timeoutMs;
  }

  /** Adds the client's namespace to a query. */
  scope(query: Query = {}): Query {
    return { namespace: this.config.namespace, ...query };
  }

  get urls(): readonly string[] {
    return this.config.urls;
  }

  close(): void {
    this.#plain.destroy();
    this.#secure.destroy();
  }

  /** Sends a request whose response is JSON. Without a `shape`, it may also be empty. */
  async json<T>(request: Request, body?: unknown): Promise<T> {
    return this.#send(withBody(request, body), (trip) => readJson<T>(trip, request));
  }

  /** Sends a request whose response is 204. */
  async command(request: Request, body?: unknown): Promise<void> {
    await this.#send(withBody(request, body), async (trip, { statusCode = 0 }) => {
      const text = (await trip.body()).toString();
      if (statusCode !== 204) throw foreignAnswer(statusCode, text);
    });
  }

  /** Sends a request whose response is raw bytes. `verify` may throw a transient error. */
  bytes(request: Request, verify?: (data: Buffer) => Promise<void>): Promise<Buffer> {
    return this.#send(request, async (trip, response) => {
      await expectType(trip, response, OCTET_STREAM);
      const data = await trip.body();
      await verify?.(data);
      return data;
    });
  }

  /** Sends a request, and returns before the events of its response. */
  open(request: Request): Promise<RoundTrip> {
    return this.#send(request, async (trip, response) => {
      await expectType(trip, response, EVENT_STREAM);
      return trip;
    });
  }

  /** Tries one node once, and returns before the body or the upgraded connection is read. */
  async connect(node: number, request: Request): Promise<RoundTrip> {
    // A stream lasts as long as its token, so it gets the newest.
    const target = this.#target(node, request.method === "GET");
    const trip = this.#start(target, request, headersOf(request), Infinity);

    try {
      await trip.response;
      if (!trip.upgraded) await expectType(trip, await this.#success(trip, node), OCTET_STREAM);
      this.#onAccepted();
      return trip;
    } catch (cause) {
      throw this.#classify(cause, trip, target, Infinity);
    } finally {
      trip.limit();
    }
  }

  /** Yields the items of a paginated listing, up to `limit`. */
  async *pages<T>(
    path: string,
    query: Query,
    field: string,
    shape: Shape,
    { signal, limit = Infinity }: { signal?: AbortSignal; limit?: number } = {},
  ): AsyncGenerator<T, void> {
    let cursor: string | undefined;
    let left = limit;
    do {
      const page = await this.json<Record<string, T[]> & { cursor?: string }>({
        method: "GET",
        path,
        query: this.scope({ ...query, cursor, limit: Math.min(pageSize(cursor), left) }),
        shape: { [field]: [shape] },
        signal,
        warn: emitWarning,
      });
      const items = page[field] ?? [];
      yield* items;

      left -= items.length;
      cursor = page.cursor;
    } while (cursor && left > 0);
  }

  /** Tries the nodes in order until `read` accepts a successful response, or the timeout passes. */
  async #send<T>(
    request: Request,
    read: (trip: RoundTrip, response: http.IncomingMessage) => Promise<T>,
  ): Promise<T> {
    const { waitMs = 0, graceMs = 0, call, repeatable = true, retryUntil = Infinity, signal } = request;
    const deadline = performance.now() + waitMs + (request.timeoutMs ?? this.timeoutMs);
    const headers = headersOf(request);
    if (request.once) headers["idempotency-key"] = uniqueKey();
    // The error of an attempt that may have had an effect, which a later `busy` must not deny.
    let { uncertain } = request;
    let previous: QuorateError | undefined;
    for (let failures = 1, tooLarge = 0, outages = 0, pausesMs = 0; ; failures++) {
      const hinted = request.toLeader && failures === 1 ? this.#leader.node : undefined;
      const node = hinted ?? this.nodes.preferred;
      const left = Math.max(Math.ceil(deadline - performance.now()), 1);
      // A silent node is abandoned early. Each round through the nodes waits longer.
      const round = Math.min(Math.floor((failures - 1) / this.config.urls.length), 5);
      const silenceMs = waitMs + graceMs + 2_000 * 2 ** round;
      const limitMs = call ? left + CALL_GRACE_MS : Math.min(left, silenceMs);
      const query = call ? { ...request.query, deadline_ms: left } : request.query;
      // A node also answers 401 to a call that outlasts its token, so a refusal does not prove that
      // nothing ran. A request with only one chance gets the newest token instead.
      const target = this.#target(node, !repeatable);
      const trip = this.#start(target, { ...request, query }, headers, limitMs);
      if (request.stallMs) trip.limitSilence(request.stallMs * 2 ** round);
      let error: QuorateError;
      try {
        const response = await this.#success(trip, node);
        const answer = await read(trip, response);
        // The health probes need no token.
        if (request.path.startsWith("/v1")) this.#onAccepted();
        this.#leader.onSuccess(node);
        this.#leader.learn(response.headers["quorate-leader"]);
        const warning = response.headers["quorate-warning"];
        if (warning) request.warn?.(String(warning));
        request.onHeaders?.(response.headers);
        return answer;
      } catch (cause) {
        signal?.throwIfAborted();
        error = this.#classify(cause, trip, target, failures);
        if (cause instanceof TimedOutError && (call || waitMs > 0)) throw error;
      } finally {
        trip.limit();
      }
      // An attempt that the deadline cut short says less than the answer before it.
      if (trip.timedOut && limitMs === left && previous?.status) error.message += `; ${previous}`;
      previous = error;
      if (hinted !== undefined) this.#leader.forget(hinted);
      if (error.status === 413 && ++tooLarge >= TOO_LARGE_TRIES * this.config.urls.length) {
        throw error;
      }
      const pause = this.#failOver(node, failures, error);
      if (isOutage(error) && ++outages === request.outagesMax) throw error;
      if (request.throwsBusy && error.kind === "busy" && failures >= this.urls.length) throw error;

      const hadNoEffect = !trip.connected || error.kind === "busy";
      if (!hadNoEffect) {
        uncertain = error;
        request.onUncertain?.();
      }
      const mayRepeat = !request.singleAttempt && (repeatable || hadNoEffect);
      const reported = uncertain && error.kind === "busy" ? uncertain : error;
      if (!mayRepeat || performance.now() + pause >= deadline) throw reported;
      pausesMs += pause;
      const hasPausedEnough = pausesMs > (request.pausesMsMax ?? Infinity);
      if (failures > this.urls.length && hasPausedEnough) throw reported;

      // Even a short limit has to get past a node that is silent or slow. A stalled transfer has
      // waited long enough for a slow one.
      const hasStalled = request.stallMs !== undefined && trip.connected && trip.timedOut;
      const failuresMin = this.urls.length + (hasStalled ? 0 : 1);
      if (failures >= failuresMin && performance.now() + pause >= retryUntil) {
        // To such a caller, `TimedOutError` means that its task exists and goes on.
        if (reported.kind === "timeout") throw new UnavailableError(reported.message, "unavailable");
        throw reported;
      }
      await sleep(pause, signal);
    }
  }

  /** Returns the response if its head is that of a node's success. */
  async #success(trip: RoundTrip, node: number): Promise<http.IncomingMessage> {
    const response = await trip.response;
    const { statusCode: status = 0, headers } = response;
    if (headers[NODE_HEADER]) this.#identified.add(node);
    if (headers[DRAINING_HEADER]) {
      this.nodes.onDraining(node);
      this.#leader.forget(node);
    } else if (status < 300) {
      this.nodes.onServed(node);
    }

    const isForeign = !headers[NODE_HEADER] && this.#identified.has(node);
    if (status >= 200 && status < 300 && !isForeign) return response;
    const text = (await trip.body()).toString();
    if (status >= 400) throw fromAnswer(status, text);
    throw foreignAnswer(status, headers.location ? `a redirect to ${headers.location}` : text);
  }

  /**
   * Yields server-sent events, and connects again whenever the stream ends. Each connection reads
   * `query` again, so the caller can keep its position there, and starts with the event `open`. An
   * event that is not in `shapes` yields only its id, as the event `position`.
   */
  async *events(
    path: string,
    query: Query,
    { shapes, signal, body, untraced, patient, isFinite, greetingMs }: EventOptions,
  ): AsyncGenerator<ServerEvent, void> {
    for (let failures = 1, served = 0; ; failures++) {
      const node = this.nodes.preferred;
      const limitMs = Math.min(2_000 * failures, STREAM_SILENCE_MS);
      const request = withBody(
        { method: body ? "POST" : "GET", path, query, signal, untraced },
        body?.(failures > 1),
      );
      const target = this.#target(node);
      const trip = this.#start(target, request, headersOf(request), limitMs);
      let error: QuorateError;
      // Set only between the headers and the start of the body.
      let greetingDueMs: number | undefined;
      const silenceMs = (): number => greetingDueMs ?? STREAM_SILENCE_MS;
      try {
        await expectType(trip, await this.#success(trip, node), EVENT_STREAM);
        trip.limit();
        this.#onAccepted();
        yield { name: "open", id: "", data: undefined };
        greetingDueMs = greetingMs;
        for await (const event of trip.events(silenceMs)) {
          greetingDueMs = undefined;
          const shape = event && shapes[event.name];
          if (shape && !hasShape(event.data, shape)) {
            throw foreignAnswer(200, JSON.stringify(event.data));
          }
          failures = 1;
          if (shape) yield event;
          else if (event?.id) yield { name: "position", id: event.id, data: undefined };
        }
        if (isFinite) return;
        throw new UnavailableError("the node ended the stream", "unavailable");
      } catch (cause) {
        signal?.throwIfAborted();
        if (greetingDueMs !== undefined && trip.timedOut) throw new BufferedError();
        error = this.#classify(cause, trip, target, failures);
      } finally {
        trip.abandon();
      }
      if (failures === 1) served = performance.now();
      const isPatient = patient || error.awaitsCredentials;
      if (!isPatient && performance.now() - served > this.timeoutMs) throw error;
      await sleep(this.#failOver(node, failures, error), signal);
    }
  }

  async #isReady(node: number): Promise<boolean> {
    const request = { method: "GET", path: "/readyz" };
    const trip = this.#start(this.#target(node), request, {}, PROBE_TIMEOUT_MS);
    const { statusCode, headers } = await trip.response.finally(() => trip.abandon());
    return statusCode === 200 && !headers[DRAINING_HEADER];
  }

  #target(node: number, reread = false): Target {
    return { node, token: this.config.token.current(reread), ca: this.config.ca.current() };
  }

  #onAccepted(): void {
    this.config.token.onAccepted();
    this.config.ca.onAccepted();
  }

  #start(target: Target, request: Request, others: http.OutgoingHttpHeaders, limitMs: number) {
    const { node, token, ca } = target;
    const { method, path, query = {}, data, signal } = request;
    signal?.throwIfAborted();
    const pairs = Object.entries(query).flatMap(([name, values]) =>
      [values ?? []].flat().map((value) => `${name}=${encodeURIComponent(value)}`),
    );
    const search = pairs.length > 0 ? (path.includes("?") ? "&" : "?") + pairs.join("&") : "";
    const url = `${this.config.urls[node]}${path}${search}`;
    const agent = url.startsWith("https:") ? this.#secure : this.#plain;
    const headers = token ? { authorization: `Bearer ${token}`, ...others } : others;
    return new RoundTrip(url, { method, headers, agent, ca, signal }, limitMs, data);
  }

  /** Returns the error if another attempt may succeed, and otherwise throws it. */
  #classify(cause: unknown, trip: RoundTrip, target: Target, failures: number): QuorateError {
    if (cause instanceof QuorateError) {
      if (cause.kind === "unauthorized") this.config.token.onRefused(target.token, cause);
      if (cause.transient) return cause;
      throw cause;
    }
    const url = this.config.urls[target.node];
    const code = (cause as NodeJS.ErrnoException).code ?? "";
    const isTls = /CERT|SSL|TLS|UNABLE_TO_|EPROTO/.test(code);
    if (isTls && !trip.connected && failures >= this.config.urls.length) {
      const advice = "check the URL, and pass the cluster's `ca.pem` as `caCert`";
      const error = new QuorateError(
        `${TLS_FAILED} ${url}: ${describe(cause)}; ${advice}`,
        "tls",
      );
      error.isBrokenHandshake = !/CERT|UNABLE_TO_/.test(code);
      if (!error.isBrokenHandshake) this.config.ca.onRefused(target.ca, error);
      if (error.transient) return error;
      throw error;
    }
    if (trip.timedOut) return new TimedOutError(`${url} did not answer in time`, "timeout");
    return new UnavailableError(`cannot reach ${url}: ${describe(cause)}`, "unavailable");
  }

  /** Prefers the next node, and returns the pause before trying it. */
  #failOver(node: number, failures: number, error: QuorateError): number {
    const nodes = this.config.urls.length;
    this.nodes.onFailed(node);
    if (failures % nodes !== 0) return 0;
    const backoff = Math.min(50 * 2 ** (failures / nodes), 1_000) * (0.5 + Math.random() / 2);
    return Math.max(backoff, Math.min(error.retryAfterMs, 1_000));
  }
}

/** The first page is small, since its reader may stop early. A node ends a page at about 1 MiB. */
export function pageSize(cursor: string | undefined): number {
  return cursor ? 1_000 : 100;
}

function headersOf(request: Request): Record<string, string> {
  const { data, contentType = "application/json" } = request;
  const traceparent = request.untraced ? undefined : currentTraceparent();
  return {
    "quorate-api-version": API_VERSION,
    ...(traceparent && { traceparent }),
    ...request.headers,
    ...(data && { "content-type": contentType, "content-length": String(data.byteLength) }),
  };
}

function withBody(request: Request, body: unknown): Request {
  if (body === undefined) return request;
  return { ...request, data: Buffer.from(stringify(body)) };
}

async function readJson<T>(trip: RoundTrip, { shape, path }: Request): Promise<T> {
  const { statusCode = 0, headers } = await trip.response;
  const text = (await trip.body()).toString();
  try {
    const value: unknown = JSON.parse(text || "null");
    if (!shape || hasShape(value, shape)) return value as T;
  } catch {
    const isOtherFormat = !shape && headers[NODE_HEADER];
    if (isOtherFormat) throw new QuorateError(`${path} does not return JSON`, "unexpected");
  }
  throw foreignAnswer(statusCode, text);
}

/** Refuses a body that has no shape to check, if its head shows that no node has sent it. */
async function expectType(trip: RoundTrip, response: http.IncomingMessage, type: string) {
  const { statusCode = 0, headers } = response;
  const hasType = (headers["content-type"] ?? type).startsWith(type);
  const isExpected = hasType || headers[NODE_HEADER];
  if (statusCode === 200 && isExpected) return;
  throw foreignAnswer(statusCode, (await trip.body()).toString());
}
