/** One job's connection to the core. It also tells the core when the handler is quiet. */

import { type Answer, bytesOf, type Command, type Span } from "./messages.js";
import type { Outbox, Poked } from "./outbox.js";

export interface Answered extends Omit<Answer, "data"> {
  data?: Uint8Array;
}

interface Pending {
  resolve(answer: Answered): void;
  reject(reason: unknown): void;
}

export class Port {
  /** Set once the job has been cancelled. Each further request throws its reason. */
  cancel?: { reason: unknown };
  #isClosed = false;
  #lastRequest = 0;
  readonly #pending = new Map<number, Pending>();
  // Whether the handler has asked for something, or got an answer, since it was last quiet.
  #hasReacted = false;
  // The branches that are busy with work of this library, and the latest of those in order.
  #holds = 0;
  #latest?: Promise<unknown>;

  constructor(
    private readonly outbox: Outbox,
    private readonly job: number,
    private readonly owner: Poked,
  ) {}

  get hasRequests(): boolean {
    return this.#pending.size > 0;
  }

  /** Whether a branch is going to go on without any outcome. */
  get isHeld(): boolean {
    return this.#holds > 0;
  }

  nextRequest(): number {
    return ++this.#lastRequest;
  }

  attach(bytes: Uint8Array): Span {
    return this.outbox.attach(bytes);
  }

  send(command: Command): void {
    if (!this.#isClosed) this.outbox.send(this.job, command);
  }

  flush(): void {
    this.outbox.flush();
  }

  /** Makes the owner look at the job at the end of this turn of the event loop. */
  poke(): void {
    this.outbox.poke(this.owner);
  }

  /** The handler goes on, so the core has to be told when it is quiet again. */
  onReaction(): void {
    this.#hasReacted = true;
    this.poke();
  }

  /** Returns whether the core has yet to learn that the handler is quiet. */
  takeReaction(): boolean {
    if (this.isHeld || !this.#hasReacted) return false;
    this.#hasReacted = false;
    return true;
  }

  /** The promise never settles if the attempt ends first, unless a cancel has ended it. */
  request(command: (request: number) => Command): Promise<Answered> {
    return new Promise((resolve, reject) => {
      if (this.cancel) throw this.cancel.reason;

      const request = this.nextRequest();
      this.#pending.set(request, { resolve, reject });
      this.send(command(request));
      this.onReaction();
    });
  }

  onAnswer(answer: Answer, data: Uint8Array): void {
    const pending = this.#pending.get(answer.request);
    this.#pending.delete(answer.request);

    pending?.resolve({ ...answer, data: answer.data && bytesOf(data, answer.data) });
    this.onReaction();
  }

  /** Keeps outcomes from the handler until `work` has ended. */
  hold<T>(work: Promise<T>): Promise<T> {
    this.#holds++;
    return work.finally(() => {
      this.#holds--;
      this.onReaction();
    });
  }

  /**
   * Hides how long `work` takes, which differs between attempts. The handler gets such results in the
   * order of its calls, each once it is quiet, and before any outcome.
   */
  inOrder<T>(work: Promise<T>): Promise<T> {
    const untilQuiet = () => new Promise((resolve) => setImmediate(resolve));
    this.#latest = Promise.allSettled([this.#latest, work]).then(untilQuiet);
    return this.hold(this.#latest.then(() => work));
  }

  onCancelled(reason: unknown): void {
    this.cancel = { reason };
    for (const { reject } of this.#pending.values()) reject(reason);
    this.#pending.clear();
  }

  /** Frees the job's slot. */
  close(): void {
    this.send("end");
    this.#isClosed = true;
  }
}
