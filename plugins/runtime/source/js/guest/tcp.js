// The node's TCP connections, for modules/net/handle.js.

import { Connection } from "quorate:worker/tcp@0.1.0";

import { wheneverReady } from "../target/runtime/starlingmonkey/event-loop.js";
import { context, runIn } from "./context.js";
import { runWithTicks } from "./ticks.js";
import { guard } from "./uncaught.js";

export { countReceived, drop } from "../target/runtime/starlingmonkey/event-loop.js";

export const connect = (host, port) => new Connection(host, port);

/**
 * Returns a `wheneverReady` whose callbacks get the asynchronous context of this moment. As in Node.js, the
 * events of a socket belong to the code that has opened it, whichever job uses it later.
 */
export function watcher() {
  const values = context.current;

  return (pollable, callback) => {
    const run = runIn(values, guard, callback);
    return wheneverReady(pollable, () => runWithTicks(run));
  };
}
