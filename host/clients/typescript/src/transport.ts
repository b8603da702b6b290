/** HTTP requests and event streams that fail over between nodes. */

import { randomUUID } from "node:crypto";
import * as http from "node:http";
import * as https from "node:https";
import { setTimeout } from "node:timers/promises";

import type { Config } from "./config.js";
import { QuorateError, TimedOutError, UnavailableError } from "./errors.js";
import { describe, fromProblem } from "./problems.js";
import { currentTraceparent } from "./trace.js";

const CONNECT_TIMEOUT_MS = 2_000;
// A node sends a comment on an idle stream every ten seconds.
const STREAM_SILENCE_MS = 25_000;
// Nodes close a connection after 30 idle seconds, so the pool drops it well before that. Node.js 18
// tries only the first address of a name such as `localhost` unless it is told otherwise.
const AGENT = { keepAlive: true, timeout: 15_000, autoSelectFamily: true };

export type Query = Record<string, string | number | boolean | readonly string[] | undefined>;

export interface Request {
  method: string;
  path: string;
  query?: Query;
  data?: Uint8Array;
  contentType?: string;
  /** Adds an idempotency key. */
  once?: boolean;
  /** The time for which a healthy node may hold the request. */
  waitMs?: number;
  timeoutMs?: number;
  /** Passes the remaining time on to the node. */
  call?: boolean;
  /** With `false`, the request is sent again only if it cannot have had an effect. */
  repeatable?: boolean;
  signal?: AbortSignal;
}

export interface ServerEvent {
  name: string;
  id: string;
  data: unknown;
}

/** Escapes a name for a path. URL parsers would remove the names `.` and `..`. */
export function segment(name: string): string {
  if (!name) throw new QuorateError("a name or key cannot be empty", "invalid");
  return encodeURIComponent(name === "." || name === ".." ? `/${name}` : name);
}

/** Waits, or throws the signal's reason. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await setTimeout(ms, undefined, { signal }).catch(() => signal?.throwIfAborted());
}

/** One request to one node. */
class Attempt {
  connected = false;
  timedOut = false;
  readonly response: Promise<http.IncomingMessage>;
  readonly #request: http.ClientRequest;
  #timer?: NodeJS.Timeout;

  constructor(url: string, options: https.RequestOptions, limitMs: number, data?: Uint8Array) {
    const secure = url.startsWith("https:");
    const ends = performance.now() + limitMs;
    const request = (this.#request = (secure ? https : http).request(url, options));
    this.limit(Math.min(limitMs, CONNECT_TIMEOUT_MS));
    // The body is held back until the connection stands, so `connected` says if it may be sent.
    const send = () => {
      this.connected = true;
      this.limit(ends - performance.now());
      request.end(data);
    };
    request.on("socket", (socket) => {
      if (request.reusedSocket || !socket.connecting) send();
      else socket.once(secure ? "secureConnect" : "connect", send);
    });
    this.response = new Promise((resolve, reject) => {
      request.on("response", resolve).on("error", reject);
    });
  }

  /** Restarts the timeout, or without an argument stops it. */
  limit(ms?: number): void {
    clearTimeout(this.#timer);
    if (ms === undefined) return;
    const expire = () => {
      this.timedOut = true;
      this.#request.destroy(new Error("timed out"));
    };
    this.#timer = globalThis.setTimeout(expire, Math.max(ms, 1));
  }

  async body(): Promise<Buffer> {
    const chunks: Buffer[] = [];
    for await (const chunk of await this.response) chunks.push(chunk as Buffer);
    return Buffer.concat(chunks);
  }

  async *events(): AsyncGenerator<ServerEvent> {
    let pending = "";
    for await (const chunk of (await this.response).setEncoding("utf8")) {
      this.limit(); // a slow consumer is not a silent node
      const events = (pending + (chunk as string)).split("\n\n");
      pending = events.pop() ?? "";
      for (const event of events) {
        const field = (name: string) =>
          event
            .split("\n")
            .find((line) => line.startsWith(`${name}:`))
            ?.slice(name.length + 1)
            .trim();
        const [name = "", id = "", data] = ["event", "id", "data"].map(field);
        if (name === "problem") throw fromProblem(500, data ?? "");
        if (data !== undefined) yield { name, id, data: JSON.parse(data) };
      }
      this.limit(STREAM_SILENCE_MS);
    }
  }
}

export class Transport {
  #preferred = 0;
  readonly #config: Config;
  readonly #plain = new http.Agent(AGENT);
  readonly #secure: https.Agent;

  constructor(config: Config) {
    this.#config = config;
    this.#secure = new https.Agent({ ...AGENT, ca: config.ca });
  }

  get timeoutMs(): number {
    return this.#config.timeoutMs;
  }

  /** Adds the client's namespace to a query. */
  scope(query: Query = {}): Query {
    return { namespace: this.#config.namespace, ...query };
  }

  close(): void {
    this.#plain.destroy();
    this.#secure.destroy();
  }

  async json<T>(request: Request, body?: unknown): Promise<T> {
    const data = body === undefined ? request.data : Buffer.from(JSON.stringify(body));
    return JSON.parse((await this.send({ ...request, data })).toString() || "null") as T;
  }

  /** Tries the nodes in turn until one answers or the timeout passes. */
  async send(request: Request): Promise<Buffer> {
    const { waitMs = 0, call, repeatable = true, signal } = request;
    const deadline = performance.now() + waitMs + (request.timeoutMs ?? this.timeoutMs);
    const headers = this.#headers();
    if (request.data) headers["content-type"] = request.contentType ?? "application/json";
    if (request.data) headers["content-length"] = String(request.data.byteLength);
    if (request.once) headers["idempotency-key"] = randomUUID();
    // The error of an attempt that may have had an effect, which a later `busy` must not deny.
    let uncertain: QuorateError | undefined;
    for (let failures = 1; ; failures++) {
      const node = this.#preferred;
      const left = Math.max(Math.ceil(deadline - performance.now()), 1);
      // A silent node is abandoned early. Each round through the nodes waits longer.
      const round = Math.min(Math.floor((failures - 1) / this.#config.urls.length), 5);
      const limitMs = call ? left + 2_000 : Math.min(left, waitMs + 2_000 * 2 ** round);
      const query = call ? { ...request.query, deadline_ms: left } : request.query;
      const attempt = this.#open(node, { ...request, query }, headers, limitMs);
      let error: QuorateError;
      try {
        const body = await attempt.body();
        const status = (await attempt.response).statusCode ?? 0;
        if (status < 300) return body;
        throw fromProblem(status, body.toString());
      } catch (cause) {
        signal?.throwIfAborted();
        error = this.#classify(cause, attempt, node, failures);
        if (cause instanceof TimedOutError && (call || waitMs > 0)) throw error;
      } finally {
        attempt.limit();
      }
      const pause = this.#failOver(node, failures, error);
      const hadNoEffect = !attempt.connected || error.kind === "busy";
      if (!hadNoEffect) uncertain = error;
      if (!(repeatable || hadNoEffect) || performance.now() + pause >= deadline) {
        throw uncertain && error.kind === "busy" ? uncertain : error;
      }
      await sleep(pause, signal);
    }
  }

  /**
   * Yields server-sent events, and resumes after the last id. Gives up when no node has served the
   * stream for the timeout, unless it is `patient`.
   */
  async *events(
    path: string,
    start: Query,
    { signal, patient }: { signal?: AbortSignal; patient?: boolean },
  ): AsyncGenerator<ServerEvent, never> {
    const query = { ...start };
    for (let failures = 1, served = 0; ; failures++) {
      const node = this.#preferred;
      const limitMs = Math.min(2_000 * failures, STREAM_SILENCE_MS);
      const attempt = this.#open(
        node,
        { method: "GET", path, query, signal },
        this.#headers(),
        limitMs,
      );
      let error: QuorateError;
      try {
        const status = (await attempt.response).statusCode ?? 0;
        if (status !== 200) throw fromProblem(status, (await attempt.body()).toString());
        attempt.limit(STREAM_SILENCE_MS);
        for await (const event of attempt.events()) {
          if (event.id) query.after = event.id;
          failures = 1;
          yield event;
        }
        throw new UnavailableError("the node ended the stream", "unavailable");
      } catch (cause) {
        signal?.throwIfAborted();
        error = this.#classify(cause, attempt, node, failures);
      } finally {
        attempt.limit();
      }
      if (failures === 1) served = performance.now();
      if (!patient && performance.now() - served > this.timeoutMs) throw error;
      await sleep(this.#failOver(node, failures, error), signal);
    }
  }

  #headers(): Record<string, string> {
    const [token, traceparent] = [this.#config.token, currentTraceparent()];
    return {
      ...(token && { authorization: `Bearer ${token}` }),
      ...(traceparent && { traceparent }),
    };
  }

  #open(node: number, request: Request, headers: Record<string, string>, limitMs: number): Attempt {
    const { method, path, query = {}, data, signal } = request;
    signal?.throwIfAborted();
    const pairs = Object.entries(query).flatMap(([name, values]) =>
      [values ?? []].flat().map((value) => `${name}=${encodeURIComponent(value)}`),
    );
    const search = pairs.length > 0 ? (path.includes("?") ? "&" : "?") + pairs.join("&") : "";
    const url = `${this.#config.urls[node]}${path}${search}`;
    const agent = url.startsWith("https:") ? this.#secure : this.#plain;
    return new Attempt(url, { method, headers, agent, signal }, limitMs, data);
  }

  /** Returns the error if another attempt may succeed, and otherwise throws it. */
  #classify(cause: unknown, attempt: Attempt, node: number, failures: number): QuorateError {
    if (cause instanceof QuorateError) {
      if (cause.transient) return cause;
      throw cause;
    }
    const url = this.#config.urls[node];
    const isTls = /CERT|SSL|TLS|UNABLE_TO_|EPROTO/.test(
      (cause as NodeJS.ErrnoException).code ?? "",
    );
    if (isTls && !attempt.connected && failures >= this.#config.urls.length) {
      const advice = "check the URL, and pass the cluster's `ca.pem` as `caCert`";
      throw new QuorateError(`TLS failed with ${url}: ${describe(cause)}; ${advice}`, "tls");
    }
    if (attempt.timedOut) return new TimedOutError(`${url} did not answer in time`, "timeout");
    return new UnavailableError(`cannot reach ${url}: ${describe(cause)}`, "unavailable");
  }

  /** Prefers the next node, and returns the pause before trying it. */
  #failOver(node: number, failures: number, error: QuorateError): number {
    const nodes = this.#config.urls.length;
    if (this.#preferred === node) this.#preferred = (node + 1) % nodes;
    if (failures % nodes !== 0) return 0;
    const backoff = Math.min(50 * 2 ** (failures / nodes), 1_000) * (0.5 + Math.random() / 2);
    return Math.max(backoff, Math.min(error.retryAfterMs, 1_000));
  }
}
