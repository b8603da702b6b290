/** The seam between the handlers and the core, which runs on another thread or in a node. */

/** JSON messages, and the bytes that their spans refer to. */
export interface Batch {
  messages: string;
  data: Uint8Array;
}

export interface Link {
  /** Passes commands to the core, which goes on with them even if this thread then blocks. */
  send(commands: Batch): void;
}

export interface Receiver {
  /** Gets all batches that have arrived, in order. */
  onNews(batches: readonly Batch[]): void;
  /** The core has crashed, so no more news comes. */
  onBroken(error: Error): void;
}
