// The arguments of the functions `connect`.

import { invalidType, refusal, refuseOptions, withCode } from "../../guest/errors.js";

// The node looks the name up, and chooses its own end of the connection.
const REFUSED_OPTIONS = ["blockList", "localAddress", "localPort", "lookup"];

/** Takes `(options)`, `(port, host)` or `(path)`, each with further options and a listener. */
export function readArguments(args) {
  const [first, second] = args;
  const listener = typeof args.at(-1) === "function" ? args.at(-1) : undefined;
  const objects = args.filter((one) => typeof one === "object" && one !== null);

  const place = {};
  if (typeof first === "string" && !(Number(first) >= 0)) place.path = first;
  else if (typeof first !== "object" && typeof first !== "function") place.port = first;
  if (typeof second === "string") place.host = second;

  return { options: Object.assign(place, ...objects), listener };
}

function checkPort(port) {
  if (port === undefined) {
    throw withCode("ERR_MISSING_ARGS", new TypeError('The "options" or "port" or "path" argument must be specified'));
  }
  if (typeof port !== "number" && typeof port !== "string") throw invalidType("options.port", "one of type number or string");

  const number = String(port).trim() === "" ? NaN : Number(port);
  if (Number.isInteger(number) && number >= 0 && number < 65_536) return number;
  throw withCode("ERR_SOCKET_BAD_PORT", new RangeError(`Port should be >= 0 and < 65536. Received ${port}.`));
}

/** Returns the `host` and the `port` that the options name. */
export function targetOf(options) {
  if (options.path) throw refusal("Unix sockets", "connect to a host and a port");
  refuseOptions("net.connect", options, REFUSED_OPTIONS.filter((name) => options[name]));

  const host = options.host || "localhost";
  if (typeof host !== "string") throw invalidType("options.host", "of type string");
  return { host, port: checkPort(options.port) };
}
