/** A client's handle of a session. */

import { checkCount, checkSession, duration, invalid, noOtherOptions } from "../checks.js";
import type { Client } from "../client.js";
import { readEvents, type TaskEvent } from "../events/reader.js";
import { parse } from "../json.js";
import type { LastOptions, SessionEventsOptions, SessionSettings } from "../options.js";
import type { SubmitOptions, TicketOptions } from "../options.js";
import { unlessMissing } from "../problems.js";
import type { SessionInfo, SessionTicket } from "../records.js";
import type { Shape } from "../shape.js";
import { COMPANION, companionOf, listOf, typedItems, typedValue } from "../stored/companions.js";
import { Unpacker } from "../stored/unpack.js";
import { checkSubmitOptions } from "../submit.js";
import type { Query, Request } from "../transport.js";
import { encode } from "../values.js";
import { readTyped, sessionPath } from "./requests.js";

// The time that a node may give a turn to begin the wait for a signal.
const SIGNAL_WAIT_MS = 2_000;

/** @internal */
export const SESSION: Shape = { capability: "string", name: "string" };
const TICKET: Shape = { token: "string", expires: "number" };

/** A name, some state and an ordered line of turns. A session exists from its first message. */
export class Session {
  readonly #client: Client;
  readonly #settings: Record<string, number>;

  /** The same as `client.session`. */
  constructor(
    client: Client,
    readonly capability: string,
    readonly name: string,
    settings: SessionSettings = {},
  ) {
    checkSession(capability, name);
    this.#client = client;
    this.#settings = encodeSettings("session", settings);
  }

  /** Sends a message, and returns the id of the task that is its turn. */
  async send(
    message?: unknown,
    options: SubmitOptions & { signal?: AbortSignal } = {},
  ): Promise<string> {
    const { signal, ...task } = options;
    checkSubmitOptions("send", task);

    const fields = { session_settings: this.#settings, ...task.fields, session: this.name };
    return this.#client.submit(this.capability, message, { ...task, fields, signal });
  }

  /**
   * Sends a signal to the current turn, and returns that turn's id. Throws `ConflictError` unless
   * the turn waits for the signal. With `turn`, a repeat cannot reach a later turn.
   */
  async signal(name: string, value?: unknown, options: { turn?: string } = {}): Promise<string> {
    const { turn, ...others } = options;
    noOtherOptions("signal", others);

    const body = { name, value: await this.#client.store(encode(value).data), turn };
    const request = { ...this.#request("POST", "/signal"), shape: { turn: "string" } as const };
    const sent = await this.#client.http.json<{ turn: string }>(
      { ...request, graceMs: SIGNAL_WAIT_MS },
      body,
    );
    return sent.turn;
  }

  /**
   * Stops the current turn, and returns its id, or `undefined` if there was nothing to stop. With
   * `turn`, only that turn is stopped, so a late click cannot reach the next one.
   */
  async stop(options: { turn?: string } = {}): Promise<string | undefined> {
    // An id in place of the options would otherwise stop whichever turn is current.
    if (typeof options !== "object") throw invalid("options", "an object", options);
    const { turn, ...others } = options;
    noOtherOptions("stop", others);

    const request = { ...this.#request("POST", "/stop"), shape: {} };
    const stopped = await this.#client.http.json<{ turn?: string }>(request, { turn });
    return stopped.turn;
  }

  /**
   * Gets a ticket, with which a browser can use this session alone. It costs no commit, and ends with
   * this client's token at the latest.
   */
  async ticket(options: TicketOptions = {}): Promise<SessionTicket> {
    if (typeof options !== "object") throw invalid("options", "an object", options);
    const { ttl, allow = ["events"], signals = [], ...others } = options;
    noOtherOptions("ticket", others);
    for (const [name, value] of Object.entries({ allow, signals })) {
      if (!Array.isArray(value)) throw invalid(name, "an array of strings", value);
    }

    const request = { ...this.#request("POST", "/tickets"), shape: TICKET };
    return this.#client.http.json(request, { ttl_ms: duration("ttl", ttl), allow, signals });
  }

  /**
   * Reads all values, one value, or the `last` items of a list. This needs no worker, and a missing
   * session has an empty state.
   */
  state(): Promise<Record<string, unknown>>;
  state<T = unknown>(key: string): Promise<T | undefined>;
  state<T = unknown[]>(
    key: string,
    fallback: undefined,
    options: LastOptions,
  ): Promise<T | undefined>;
  state<T>(key: string, fallback: T, options?: LastOptions): Promise<T>;
  async state(
    key?: string,
    fallback?: unknown,
    options: Partial<LastOptions> = {},
  ): Promise<unknown> {
    if (typeof options !== "object") throw invalid("options", "an object", options);
    const { last, ...others } = options;
    noOtherOptions("state", others);
    checkCount("last", last);
    const needsKey = key !== undefined || last !== undefined;
    if (needsKey && typeof key !== "string") throw invalid("key", "a string", key);

    const { http } = this.#client;
    const stored = await readTyped(http, this.#path, { key, last }).catch(unlessMissing);
    const values = new Map<string, unknown>();
    for (const [name, value] of stored ?? []) {
      if (name.startsWith(COMPANION)) continue;
      const json = parse(await this.#client.load(value));
      const types = stored?.get(companionOf(name));
      const companion = types && (await this.#client.load(types));

      const { form, shape } =
        last === undefined
          ? typedValue(json, companion)
          : listOf(typedItems(json as unknown[], companion, last));
      values.set(name, new Unpacker().unpack(form, shape));
    }

    if (key === undefined) return Object.fromEntries(values);
    return values.has(key) ? values.get(key) : fallback;
  }

  /** Like `client.events`, but for all turns, so it goes on after an `end`. */
  events(options: SessionEventsOptions = {}): AsyncGenerator<TaskEvent, void> {
    return readEvents(this.#client.http, "session", this.#path, options);
  }

  /** Reads the settings, sizes and turns. Throws `NotFoundError` before the first message. */
  async info(): Promise<SessionInfo> {
    return this.#client.http.json({ ...this.#request("GET", ""), shape: SESSION });
  }

  /** Changes the given settings of a session that exists. */
  async configure(settings: SessionSettings): Promise<void> {
    const changes = encodeSettings("configure", settings);
    await this.#client.http.command(this.#request("POST", "/settings"), changes);

    // The handle's next message would otherwise undo the change.
    for (const [name, ms] of Object.entries(changes)) {
      if (name in this.#settings) this.#settings[name] = ms;
    }
  }

  /**
   * Deletes the state, the events, and the turns with their descendants. Unfinished ones are a
   * conflict, unless `force` cancels them.
   */
  async delete(options: { force?: boolean } = {}): Promise<void> {
    const { force, ...others } = options;
    noOtherOptions("delete", others);
    await this.#client.http.command({ ...this.#request("DELETE", "", { force }), waitMs: 10_000 });
  }

  get #path(): string {
    return sessionPath(this.capability, this.name);
  }

  #request(method: string, route: string, query?: Query): Request {
    const path = this.#path + route;
    return { method, path, query: this.#client.http.scope(query), once: method !== "GET" };
  }
}

function encodeSettings(method: string, settings: SessionSettings): Record<string, number> {
  const { idleExpiryMs, eventRetentionMs, ...others } = settings;
  noOtherOptions(method, others);

  const idle_ms = duration("idleExpiryMs", idleExpiryMs);
  const events_ms = duration("eventRetentionMs", eventRetentionMs);
  return {
    ...(idle_ms !== undefined && { idle_ms }),
    ...(events_ms !== undefined && { events_ms }),
  };
}
