// The sandbox has no sockets. Packages such as `got` still make one as they load, to look at its insides.

import { Duplex } from "node:stream";

import { refusing } from "../../guest/shapes.js";

const refuse = refusing("sockets");

export class TLSSocket extends Duplex {
  _handle = { _parentWrap: { constructor: refuse } };
}

Object.assign(TLSSocket.prototype, { _read: refuse, _write: refuse, connect: refuse });
