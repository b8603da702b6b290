// The library's link to the core, which the node runs.

import { configure, isIdle, receive, redact, send, subscribe } from "quorate:worker/core@0.1.0";

import { Dispatcher } from "../library/worker/dispatcher.ts";
import { handlerSettings } from "../library/worker/handlers.ts";
import { redaction } from "../library/workflow/cause.ts";
import { afterBacklog, countReceived, received, soon, whenReady } from "../target/runtime/starlingmonkey/event-loop.js";

export class HostedCore {
  #dispatcher;
  // Ends the current call of `serve`.
  #leave;
  // Ends the wait for news early.
  #stopWaiting;
  #wasIdle = false;

  constructor(handlers, logger) {
    configure(JSON.stringify({ handlers: handlerSettings(handlers) }), []);
    redaction.apply = redact;
    this.#dispatcher = new Dispatcher(this, { handlers, logger, urls: [process.env.QUORATE_URL] });
    received.onFull = () => this.#leave?.({ isIdle: false });
  }

  send({ messages, data }) {
    send(messages, data);

    // The core often answers at once, and a poll costs more than asking.
    if (!this.#stopWaiting) return;
    this.#stopWaiting();
    this.#stopWaiting = undefined;
    soon(this.#pump);
  }

  /** Runs the core's jobs. Resolves once it has none, or earlier, so that the engine can free memory. */
  serve() {
    return new Promise((resolve) => {
      this.#leave = (outcome) => {
        this.#leave = undefined;
        this.#wasIdle = outcome.isIdle;
        resolve(outcome);
      };

      // A pool must learn that its server has closed a connection before a new job asks for that one.
      if (this.#wasIdle) afterBacklog(this.#pump);
      else this.#pump();
    });
  }

  // No handler holds the stack here, so the instance can always take more jobs.
  #pump = () => {
    // Several tasks may be on their way here.
    this.#stopWaiting?.();
    this.#stopWaiting = undefined;
    if (!this.#leave) return;

    const news = receive(true);
    if (news) this.#dispatcher.onNews([news]);

    if (isIdle()) return this.#leave({ isIdle: true });
    this.#stopWaiting = whenReady(subscribe(true), this.#pump);
    if (news) countReceived(news.messages.length + news.data.length);
  };
}
