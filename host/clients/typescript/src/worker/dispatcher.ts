/** Runs the jobs that the core starts, and passes each its news. A sandbox uses this too. */

import type { Batch, Link } from "../core/link.js";
import { bytesOf, type Checked, type Command, type Exited, type News } from "../core/messages.js";
import type { Log } from "../core/messages.js";
import { Outbox } from "../core/outbox.js";
import { Attempt, type Surroundings } from "./attempt.js";
import type { Handlers } from "./handlers.js";

export interface Logger {
  warn(message: string): void;
}

/** The news that concerns no job. */
export interface Listener {
  onRegistered?(): void;
  onChecked?(verdict: Checked): void;
  onExited?(exit: Exited): void;
}

export interface Setup {
  handlers: Handlers;
  logger: Logger;
  /** The cluster's nodes. */
  urls: readonly string[];
}

export class Dispatcher implements Surroundings {
  readonly outbox: Outbox;
  readonly urls: readonly string[];
  readonly #attempts = new Map<number, Attempt>();

  constructor(
    link: Link,
    private readonly setup: Setup,
    private readonly listener: Listener = {},
  ) {
    this.outbox = new Outbox(link);
    this.urls = setup.urls;
  }

  /** Whether any handler or step is still running. */
  get isBusy(): boolean {
    return this.#attempts.size > 0;
  }

  /** Sends a command for the worker as a whole. */
  send(command: Command): void {
    this.outbox.send(0, command);
  }

  onNews(batches: readonly Batch[]): void {
    const parsed = batches.map(({ messages, data }) => ({ data, list: JSON.parse(messages) as News[] }));

    // While a handler blocked this thread, a job may have ended and moved to another worker.
    const stopped = new Set<number>();
    for (const { list } of parsed) {
      for (const news of list) if (news.type === "stop") stopped.add(news.job);
    }

    for (const { list, data } of parsed) {
      this.outbox.onNews();
      // A handler that this batch starts may block the thread.
      if (list.some(({ type }) => type === "ping")) this.outbox.flush();

      for (const news of list) {
        const isLate = (news.type === "start" || news.type === "try") && stopped.has(news.job);
        if (!isLate) this.#dispatch(news, data);
        else if (news.type === "start") this.outbox.send(news.job, "end");
      }
    }
  }

  /** Cancels the remaining jobs, because the core is gone. */
  cancelAll(): void {
    for (const attempt of this.#attempts.values()) {
      attempt.cancel(new Error("the worker is stopping"));
    }
  }

  onEnded(job: number): void {
    this.#attempts.delete(job);
  }

  warn(message: string): void {
    try {
      this.setup.logger.warn(`quorate: ${message}`);
    } catch {
      // A broken logger must not cost a result.
    }
  }

  #dispatch(news: News, data: Uint8Array): void {
    switch (news.type) {
      case "start": {
        const registered = this.setup.handlers.get(news.capability);
        if (!registered) throw new Error(`the core has started the unknown "${news.capability}"`);

        const attempt = new Attempt(this, registered, news);
        this.#attempts.set(news.job, attempt);
        return attempt.start(bytesOf(data, news.input));
      }
      case "ping":
        return;
      case "log":
        return this.#log(news);
      case "registered":
        return this.listener.onRegistered?.();
      case "checked":
        return this.listener.onChecked?.(news);
      case "exited":
        return this.listener.onExited?.(news);
      default:
        return this.#attempts.get(news.job)?.onNews(news, data);
    }
  }

  #log({ level, subject, message, reason }: Log): void {
    if (level === "debug" || level === "info") return;
    this.warn([subject, message, reason].filter(Boolean).join(": "));
  }
}
