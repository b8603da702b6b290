// The library's link to the core, which the node runs.

import { configure, isIdle, receive, redact, send, subscribe } from "quorate:worker/core@0.1.0";

import { Dispatcher } from "../library/worker/dispatcher.ts";
import { handlerSettings } from "../library/worker/handlers.ts";
import { redaction } from "../library/workflow/cause.ts";
import { soon, whenReady } from "../target/runtime/starlingmonkey/event-loop.js";

export class HostedCore {
  #dispatcher;
  #onIdle;
  // Ends the wait for news early.
  #stopWaiting;

  constructor(handlers, logger) {
    configure(JSON.stringify({ handlers: handlerSettings(handlers) }));
    redaction.apply = redact;
    this.#dispatcher = new Dispatcher(this, { handlers, logger, urls: [process.env.QUORATE_URL] });
  }

  send({ messages, data }) {
    send(messages, data);

    // The core often answers at once, and a poll costs more than asking.
    if (!this.#stopWaiting) return;
    this.#stopWaiting();
    this.#stopWaiting = undefined;
    soon(this.#pump);
  }

  /** Runs the core's jobs, and resolves once it has none. */
  serve() {
    return new Promise((resolve) => {
      this.#onIdle = resolve;
      this.#pump();
    });
  }

  #pump = () => {
    // A poll may have found the core ready just before `send` ended the wait.
    this.#stopWaiting?.();
    this.#stopWaiting = undefined;

    const news = receive();
    if (news) this.#dispatcher.onNews([news]);

    if (isIdle()) this.#onIdle();
    else this.#stopWaiting = whenReady(subscribe(), this.#pump);
  };
}
