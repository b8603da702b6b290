/** The node that the header `Quorate-Leader` has named as the shard's leader. */

import { type Config, normalize } from "./config.js";

// Other nodes may go on naming a leader that this client cannot reach. Each try costs time, so
// the pause doubles with each failure in a row.
const IGNORE_MS = 5_000;
const IGNORE_MS_MAX = 320_000;

export class LeaderHint {
  #node?: number;
  readonly #ignoredUntil = new Map<number, number>();
  readonly #nextPause = new Map<number, number>();

  constructor(private readonly config: Config) {}

  /** The leader's index in the client's URLs. */
  get node(): number | undefined {
    return this.#node;
  }

  /** Accepts only one of the client's own URLs, so that the token goes to no other address. */
  learn(header: string | string[] | undefined): void {
    if (typeof header !== "string") return;
    let node;
    try {
      node = this.config.urls.indexOf(normalize(header, this.config.ca.current()));
    } catch {
      return;
    }
    if (node >= 0 && performance.now() >= (this.#ignoredUntil.get(node) ?? 0)) this.#node = node;
  }

  /** Forgets a hinted node that has failed, and ignores hints for it for a while. */
  forget(node: number): void {
    if (this.#node === node) this.#node = undefined;
    // Concurrent requests fail together, and count once.
    if (performance.now() < (this.#ignoredUntil.get(node) ?? 0)) return;
    const pause = this.#nextPause.get(node) ?? IGNORE_MS;
    this.#ignoredUntil.set(node, performance.now() + pause);
    this.#nextPause.set(node, Math.min(2 * pause, IGNORE_MS_MAX));
  }

  onSuccess(node: number): void {
    this.#nextPause.delete(node);
  }
}
