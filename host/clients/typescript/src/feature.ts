/** Remembers that a node has refused something that only later releases support. */

// The cluster may have been upgraded after this time.
const REFUSED_MS = 60_000;

export class Feature {
  #refusedUntil = 0;

  get isUsable(): boolean {
    return performance.now() >= this.#refusedUntil;
  }

  onRefused(): void {
    if (this.isUsable) this.#refusedUntil = performance.now() + REFUSED_MS;
  }
}
