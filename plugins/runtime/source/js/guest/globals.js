// Installs the globals that a worker expects of Node.js. Must run before the library loads.

import "./collector.js";
import "./promises.js";
import "./lowering.js";
import "./process.js";
import "./stack.js";
import "./text-streams.js";

import { Buffer } from "../node/buffer.js";
import * as timers from "../node/timers.js";
import { addPropertyTables } from "./unicode.js";

/* global LIBRARY_PROPERTIES */
addPropertyTables(LIBRARY_PROPERTIES);

Object.assign(globalThis, timers, { Buffer, global: globalThis });
