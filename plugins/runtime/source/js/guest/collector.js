// Tunes the garbage collector for many small instances, while the snapshot is built.
//
// By default, an instance collects only after tens of megabytes, and a WebAssembly memory never
// shrinks. The engine also refuses more than 32 MiB of objects, whatever the deployment's limit. It
// has no setting for either, so this finds SpiderMonkey's `GCSchedulingTunables` by their defaults.

import { bindings } from "../target/runtime/starlingmonkey/globals.js";

const MIB = 1 << 20;

// The index of each 32-bit field, its default, and its new value.
const TUNABLES = {
  heapMax: [0, 32 * MIB, 2048 * MIB],
  nurseryMin: [1, MIB / 4, MIB / 4],
  nurseryMax: [2, 64 * MIB, MIB],
  heapThresholdBase: [3, 27 * MIB, MIB],
  mallocThresholdBase: [18, 38 * MIB, 2 * MIB],
};

const fields = Object.values(TUNABLES);
const memory = bindings.Function("return $memory.buffer")();
const words = new Uint32Array(memory, 0, memory.byteLength >>> 2);

let start = -1;
do {
  start = words.indexOf(TUNABLES.heapMax[1], start + 1);
  if (start < 0) throw new Error("cannot find the collector's settings; has the engine's version changed?");
} while (!fields.every(([index, standard]) => words[start + index] === standard));

for (const [index, , value] of fields) words[start + index] = value;
