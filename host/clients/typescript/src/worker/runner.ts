/** Connects the handlers to a core on its own thread, and serves until that has exited. */

import type { Config } from "../config.js";
import type { Link } from "../core/link.js";
import type { Command, Exited, Settings } from "../core/messages.js";
import { QuorateError } from "../errors.js";
import { fromProblem } from "../problems.js";
import { TLS_FAILED } from "../transport.js";
import { Dispatcher, type Listener, type Logger } from "./dispatcher.js";
import type { Handlers } from "./handlers.js";
import { containStrays } from "./strays.js";

export class Runner {
  readonly #dispatcher: Dispatcher;
  #link?: Link;
  // The commands that precede the thread.
  readonly #early: Command[] = [];
  #isDraining = false;
  #exit?: (error?: Error) => void;

  constructor(
    private readonly config: Config,
    handlers: Handlers,
    logger: Logger,
    listener: Omit<Listener, "onExited">,
  ) {
    const link: Link = { send: (commands) => this.#link?.send(commands) };
    const onExited = (exit: Exited) => this.#exit?.(errorOf(exit));
    const setup = { handlers, logger, urls: config.urls };
    this.#dispatcher = new Dispatcher(link, setup, { ...listener, onExited });
  }

  get isBusy(): boolean {
    return this.#dispatcher.isBusy;
  }

  send(command: Command): void {
    if (!this.#link) return void this.#early.push(command);
    this.#dispatcher.send(command);
    this.#dispatcher.outbox.flush();
  }

  stop(): void {
    this.#isDraining = true;
    this.send("drain");
  }

  /** Drains in favour of a newer worker. This does not count as a first `stop`. */
  giveWay(warning: string): void {
    if (this.#isDraining) return;
    this.#isDraining = true;

    this.warn(warning);
    this.send("give_way");
  }

  warn(message: string): void {
    this.#dispatcher.warn(message);
  }

  /** Serves until the core has exited, or `until` has resolved. */
  async run(settings: Settings, until?: Promise<unknown>): Promise<void> {
    // A program that only uses `Client` does not load the core.
    const { ThreadLink } = await import("../core/thread-link.js");

    const exited = new Promise<Error | undefined>((resolve) => (this.#exit = resolve));
    const link = new ThreadLink(this.config, settings, {
      onNews: (batches) => this.#dispatcher.onNews(batches),
      onBroken: (error) => this.#exit?.(error),
    });
    this.#link = link;
    for (const command of this.#early.splice(0)) this.send(command);

    const stopContaining = containStrays();
    void until?.then(() => this.#exit?.());
    const error = await exited;

    this.#dispatcher.cancelAll();
    await link.close();
    stopContaining();
    if (error) throw error;
  }
}

function errorOf({ error, problem }: Exited): Error | undefined {
  if (problem) return fromProblem(problem);
  if (error === undefined) return undefined;
  return new QuorateError(error, error.includes(TLS_FAILED) ? "tls" : "unexpected");
}
