// Uses one session from a page, with tickets from the page's own server.

// A node sends a keepalive every 10 seconds, so a longer silence means a lost connection.
const SILENCE_MS = 30_000;
const RETRIED_STATUSES = [401, 429, 500, 502, 503, 504];

/** An error that a retry cannot fix. */
class Refused extends Error {}

/** An error from a node, in a response or as the last event of a stream. */
class Problem extends Error {
  /** @param {number} status @param {string} detail @param {number} retryAfter In seconds. */
  constructor(status, detail, retryAfter = 0) {
    super(detail);
    this.status = status;
    this.retryAfter = retryAfter;
  }
}

export class Session {
  #ticketUrl;
  /** @type {{token: string, urls: string[]} | null} */
  #ticket = null;
  // A random start spreads the pages over the nodes.
  #node = Math.floor(Math.random() * 1000);

  /** @param {string} ticketUrl */
  constructor(ticketUrl) {
    this.#ticketUrl = ticketUrl;
  }

  /**
   * Retries until a node accepts or refuses the request.
   * @param {"turns" | "stop" | "signal"} route
   * @param {object} body
   */
  async post(route, body) {
    // All tries have the same key, so a message is sent once even if a response is lost.
    // A stop or a signal names its turn instead.
    const headers = { "content-type": "application/json", "idempotency-key": crypto.randomUUID() };

    for (let failures = 0; ; failures++) {
      try {
        const signal = AbortSignal.timeout(SILENCE_MS);
        await this.#fetch(route, { method: "POST", headers, body: JSON.stringify(body), signal });
        return;
      } catch (error) {
        // The turn no longer awaits the signal, because an earlier try has reached it.
        if (route === "signal" && error.status === 409 && failures > 0) return;
        await this.#prepareRetry(error, failures);
      }
    }
  }

  /**
   * Yields the session's events and `queued` notices, and resumes after any failure. Adds two kinds:
   * `offline` while it cannot connect, and `reset` when the events so far must be forgotten.
   * @param {number | null} lastTurns The number of ended turns to start with, or null for all.
   * @returns {AsyncGenerator<any>}
   */
  async *events(lastTurns) {
    let start = lastTurns === null ? "after=0" : `last_turns=${lastTurns}`;

    for (let failures = 0; ; failures++) {
      try {
        for await (const event of this.#stream(`events?queued=true&${start}`)) {
          failures = 0;
          if ("offset" in event) start = `after=${event.offset}`;
          yield event;
        }
      } catch (error) {
        if (error instanceof Problem && error.status === 410) {
          // The offset has expired, or the session was deleted.
          start = "after=0";
          yield { kind: "reset" };
        } else {
          if (failures > 0) yield { kind: "offline" };
          await this.#prepareRetry(error, failures);
        }
      }
    }
  }

  /**
   * Reads one connection, and throws when it ends. EventSource cannot send the ticket's header.
   * @param {string} route
   * @returns {AsyncGenerator<any>}
   */
  async *#stream(route) {
    const connection = new AbortController();
    let watchdog = setTimeout(() => connection.abort(), SILENCE_MS);
    try {
      const response = await this.#fetch(route, { signal: connection.signal });
      const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
      let unfinished = "";

      while (true) {
        const { done, value } = await reader.read();
        if (done) throw new Error("the node has closed the stream");
        clearTimeout(watchdog);
        watchdog = setTimeout(() => connection.abort(), SILENCE_MS);

        const blocks = (unfinished + value).split("\n\n");
        unfinished = blocks.pop();
        for (const block of blocks) {
          const data = block.split("\n").find((line) => line.startsWith("data:"));
          if (!data) continue; // A keepalive.

          const event = JSON.parse(data.slice("data:".length));
          if (block.startsWith("event: problem")) throw new Problem(event.status, event.detail);
          yield event;
        }
      }
    } finally {
      clearTimeout(watchdog);
      connection.abort();
    }
  }

  /** @param {string} route @param {RequestInit} options @returns {Promise<Response>} */
  async #fetch(route, options) {
    this.#ticket ??= await this.#newTicket();
    const { token, urls } = this.#ticket;

    const headers = { ...options.headers, authorization: `Bearer ${token}` };
    const response = await fetch(`${urls[this.#node % urls.length]}/${route}`, { ...options, headers });
    if (response.ok) return response;

    // A proxy's error may not be JSON.
    const { detail } = await response.json().catch(() => ({ detail: response.statusText }));
    throw new Problem(response.status, detail, Number(response.headers.get("retry-after")) || 0);
  }

  /** @returns {Promise<{token: string, urls: string[]}>} */
  async #newTicket() {
    const response = await fetch(this.#ticketUrl, { method: "POST", signal: AbortSignal.timeout(SILENCE_MS) });
    if (response.ok) return response.json();

    // Here, 401 or 403 means that the user has lost access to the chat.
    const isTemporary = response.status === 429 || response.status >= 500;
    const reason = await response.text();
    throw isTemporary ? new Error(reason) : new Refused(reason);
  }

  /**
   * Waits for the next try, or throws an error that is final.
   * @param {Error & {status?: number, retryAfter?: number}} error A network error has no status.
   * @param {number} failures The number of tries that have failed before this one.
   */
  async #prepareRetry(error, failures) {
    if (error instanceof Refused) throw error;
    if (error.status && !RETRIED_STATUSES.includes(error.status)) throw error;

    if (error.status === 401) this.#ticket = null;
    else this.#node += 1;

    // The jitter keeps the pages of a failed node from returning all at once.
    const backoff = Math.min(200 * 2 ** failures, 5000) * (0.5 + Math.random() / 2);
    await new Promise((resolve) => setTimeout(resolve, backoff + 1000 * (error.retryAfter ?? 0)));
  }
}
