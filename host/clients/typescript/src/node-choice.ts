/** Chooses the node for a client's next request. A node is known by its index in the URLs. */

// The time between two probes of a node, while the client is looking for one to move to.
const PROBE_PAUSE_MS = 2_000;

export class NodeChoice {
  #preferred = 0;
  // The nodes that last failed or were draining, each with the earliest time of its next probe.
  readonly #avoided = new Map<number, number>();

  /** `probe` tells whether a node is ready and not draining. */
  constructor(
    private readonly count: number,
    private readonly probe: (node: number) => Promise<boolean>,
  ) {}

  get preferred(): number {
    return this.#preferred;
  }

  /** Of two nodes, the second is a fallback. */
  preferRandom(): void {
    if (this.count > 2) this.#preferred = Math.floor(Math.random() * this.count);
  }

  preferNext(): void {
    this.#preferred = (this.#preferred + 1) % this.count;
  }

  onServed(node: number): void {
    this.#avoided.delete(node);
  }

  onFailed(node: number): void {
    this.#avoid(node);
    if (this.#preferred === node) this.preferNext();
  }

  /** A draining node still serves, so no request is risked on a node that is known to be worse. */
  onDraining(node: number): void {
    this.#avoid(node);
    if (this.#preferred !== node) return;

    const usable = [...Array(this.count).keys()].filter((other) => !this.#avoided.has(other));
    this.#preferred = usable[Math.floor(Math.random() * usable.length)] ?? node;
    if (usable.length > 0) return;

    for (const [other, due] of this.#avoided) {
      if (other !== node && performance.now() >= due) void this.#moveIfReady(node, other);
    }
  }

  #avoid(node: number): void {
    this.#avoided.set(node, performance.now() + PROBE_PAUSE_MS);
  }

  async #moveIfReady(from: number, to: number): Promise<void> {
    this.#avoid(to);
    if (!(await this.probe(to).catch(() => false))) return;

    this.onServed(to);
    if (this.#preferred === from) this.#preferred = to;
  }
}
