// Types for the parts of wit/ that this agent uses. Declare other interfaces here as you import them.

type Payload = { tag: "inline"; val: Uint8Array } | { tag: "blob"; val: [digest: string, length: bigint | number] };

interface Work {
  kind: "task" | "call";
  id: string;
  attempt: number;
  capability: string;
  contentType: string;
  input: Payload;
  trace: string;
}

/** To return a fault, throw it: `throw { tag: "invalid", val: "empty input" }`. */
interface Working {
  describe(): { name: string; capabilities: string[] };
  handle(work: Work): Payload | Promise<Payload>;
}

declare module "quorate:host/blobs@0.1.0" {
  interface Reader extends Disposable {
    /** Returns the next bytes, and none at the end. */
    read(bytesMax: number): Uint8Array;
  }

  const blobs: { Reader: { open(digest: string): Reader } };
  export default blobs;
}
