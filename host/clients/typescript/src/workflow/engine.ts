/** The part of the replay engine that all attempts of a worker share. */

import { type Log, persist } from "../persist.js";
import type { Stored } from "../values.js";
import { BackPressure, throwIfNoSpace } from "./back-pressure.js";
import { JournalCache } from "./cache.js";
import type { Host } from "./host.js";

export class Engine {
  readonly journals = new JournalCache();
  readonly backPressure = new BackPressure();

  constructor(
    readonly host: Host,
    private readonly log: Log,
  ) {}

  /** Repeats a request until it succeeds or is finally rejected. */
  persist<T>(action: string, signal: AbortSignal, request: () => Promise<T>): Promise<T> {
    return persist(this.log, action, signal, request);
  }

  /** Stores a value. Throws `NoSpace` instead of waiting long, if a replay would produce it again. */
  upload(
    action: string,
    signal: AbortSignal,
    data: Uint8Array,
    { asBlob, isReplayable }: { asBlob?: boolean; isReplayable?: boolean },
  ): Promise<Stored> {
    const { host } = this;
    if (!isReplayable) return this.persist(action, signal, () => host.storeValue(data, { asBlob }));

    const store = () => host.storeValue(data, { asBlob, throwsBusy: true }).catch(throwIfNoSpace);
    return this.backPressure.briefly(signal, () => this.persist(action, signal, store));
  }

  warn(message: string): void {
    this.log.warn(message);
  }
}
