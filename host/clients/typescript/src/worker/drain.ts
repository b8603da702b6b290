/** Decides when a draining worker hands a workflow over. */

import type { Shape } from "../shape.js";
import type { Transport } from "../transport.js";
import type { Agent, Grant } from "./protocol.js";

// The time for which a list of agents is used, and the longest wait for one.
const LOOKUP_MS = 1_000;
// However short its steps are, a workflow needs time to record one and to be handed back.
const RESERVE_MS = 1_000;

const PEER: Shape = { id: "number", status: "string" };

interface Peer {
  id: number;
  status: string;
  paused?: boolean;
  queues?: string[];
}

interface Lookup {
  peers: Promise<Peer[]>;
  expires: number;
}

export class Drain {
  #deadline?: number;
  #isReplaced = false;
  // By the capabilities that the worker's remaining tasks require.
  readonly #lookups = new Map<string, Lookup>();

  constructor(
    private readonly http: Transport,
    private readonly timeoutMs: number,
    private readonly agent: () => Agent | undefined,
  ) {}

  get leftMs(): number {
    return (this.#deadline ?? Infinity) - performance.now();
  }

  begin(): void {
    this.#deadline ??= performance.now() + this.timeoutMs;
  }

  /** Makes every workflow leave at its next step, because newer code is waiting to take over. */
  onReplaced(): void {
    this.#isReplaced = true;
  }

  /** Whether a task should start no further step here. Returns `undefined` before the drain. */
  handsOver(task: Grant["spec"], longestStepMs: number): Promise<boolean> | undefined {
    // The ledger refuses to defer a task whose results are compared among nodes.
    if (this.#deadline === undefined || task.liars_max) return undefined;

    const neededMs = Math.max(2 * longestStepMs, Math.min(RESERVE_MS, this.timeoutMs / 4));
    if (this.#isReplaced || this.leftMs < neededMs) return Promise.resolve(true);
    return this.#hasSuccessor(task).then((isUp) => isUp || this.leftMs < neededMs);
  }

  async #hasSuccessor({ capabilities = [], queue = "default" }: Grant["spec"]): Promise<boolean> {
    const key = JSON.stringify(capabilities);
    let lookup = this.#lookups.get(key);
    if (!lookup || performance.now() >= lookup.expires) {
      const started: Lookup = { peers: this.#activePeers(capabilities), expires: Infinity };
      void started.peers.then(() => (started.expires = performance.now() + LOOKUP_MS));
      this.#lookups.set(key, started);
      lookup = started;
    }

    return (await lookup.peers).some(({ queues }) => !queues?.length || queues.includes(queue));
  }

  async #activePeers(capability: string[]): Promise<Peer[]> {
    const signal = AbortSignal.timeout(LOOKUP_MS);
    const listing = this.http.pages<Peer>("/v1/agents", { capability }, "agents", PEER, signal);
    const peers: Peer[] = [];
    try {
      for await (const peer of listing) {
        if (peer.status === "up" && !peer.paused && peer.id !== this.agent()?.id) peers.push(peer);
      }
    } catch {
      // Without a known successor, the task stays for as long as the drain allows.
    }
    return peers;
  }
}
