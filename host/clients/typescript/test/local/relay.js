// Passes a worker's stream on to a node, frame by frame.
import { once } from "node:events";
import { request as forward } from "node:http";

import { decode, encode } from "./cbor.js";

const LENGTH_BYTES = 4;

/** Yields the frames without their lengths. A heartbeat is empty. */
async function* framesOf(socket, head) {
  let unread = head;
  for (const chunks = socket[Symbol.asyncIterator](); ; ) {
    while (unread.length >= LENGTH_BYTES && unread.length >= LENGTH_BYTES + unread.readUInt32BE()) {
      const end = LENGTH_BYTES + unread.readUInt32BE();
      yield unread.subarray(LENGTH_BYTES, end);
      unread = unread.subarray(end);
    }

    const { value, done } = await chunks.next();
    if (done) return;
    unread = Buffer.concat([unread, value]);
  }
}

function write(socket, frame) {
  const length = Buffer.alloc(LENGTH_BYTES);
  length.writeUInt32BE(frame.length);
  socket.write(Buffer.concat([length, frame]));
}

/**
 * Serves one upgrade. `onRequest` gets each request, and returns true to keep it from the node.
 * `onFrame` gets each frame of the node, decoded and as bytes. Either may delay the later frames.
 */
export async function relayStream(nodeUrl, { url, headers }, worker, { onRequest, onFrame }) {
  const upstream = forward(nodeUrl + url, { headers: { ...headers, host: new URL(nodeUrl).host } });
  const [, node, head] = await once(upstream.end(), "upgrade");
  worker.write("HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: quorate/1\r\n\r\n");

  /** `kind` is the variant of `WorkRequest`. `text` is the frame's bytes, for a search. */
  function requestOf(frame) {
    const decoded = decode(frame);
    const [[kind, body]] = Object.entries(decoded.r);
    const reply = (result) => (write(worker, encode({ a: [decoded.i, result] })), true);
    return {
      kind,
      body,
      text: frame.toString("latin1"),
      answer: (answer) => reply({ Ok: answer }),
      refuse: (type, status, detail = type) =>
        reply({ Err: { type: `urn:quorate:problem:${type}`, title: type, status, detail, next: "" } }),
      /** Sends the request with the changes to its `body`. */
      sendChanged: () => (write(node, encode(decoded)), true),
    };
  }

  async function pass(from, start, to, intercept) {
    for await (const frame of framesOf(from, start)) {
      if (frame.length === 0 || (await intercept(frame)) !== true) write(to, frame);
    }
  }

  const onError = (error) => {
    // Either end may close its connection at any time.
    if (!error.code) throw error;
  };
  for (const socket of [worker, node]) socket.setNoDelay().on("error", onError);
  await Promise.race([
    pass(worker, Buffer.alloc(0), node, (frame) => onRequest?.(requestOf(frame))).catch(onError),
    pass(node, head, worker, (frame) => onFrame?.(decode(frame), frame)).catch(onError),
  ]);
  for (const socket of [worker, node]) socket.destroy();
}
