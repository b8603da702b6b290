// The modules of Node.js that a worker may import. packaging/imports.mjs reads this list.

import * as asyncHooks from "../node/async_hooks.js";
import * as buffer from "../node/buffer.js";
import * as crypto from "../node/crypto.js";
import * as events from "../node/events.js";
import * as process from "../node/process.js";
import * as timers from "../node/timers.js";
import * as timersPromises from "../node/timers/promises.js";
import * as url from "../node/url.js";
import * as util from "../node/util.js";

export const NODE_MODULES = {
  "node:async_hooks": asyncHooks,
  "node:buffer": buffer,
  "node:crypto": crypto,
  "node:events": events,
  "node:process": process,
  "node:timers": timers,
  "node:timers/promises": timersPromises,
  "node:url": url,
  "node:util": util,
};
