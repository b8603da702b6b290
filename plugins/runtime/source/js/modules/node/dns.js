// The node looks a name up as it connects, and tells no address before that.

import { refusal } from "../../guest/errors.js";
import { isIP } from "../net/addresses.js";

export function lookup(host, options, callback = options) {
  const family = isIP(host);

  if (family === 0) process.nextTick(callback, refusal(`dns.lookup, here of ${host}`, "connect to the name itself"));
  else if (options?.all) process.nextTick(callback, null, [{ address: host, family }]);
  else process.nextTick(callback, null, host, family);
}
