// The peer of cases.js. A connection's first byte says what the server does with it.
//
// usage: node server.js PLAIN_PORT TLS_PORT, in the folder of the certificates

import { once } from "node:events";
import { readFileSync } from "node:fs";
import net from "node:net";
import tls from "node:tls";

const identityOf = (name) => ({ cert: readFileSync(`${name}.pem`), key: readFileSync(`${name}.key`) });

const secure = tls.createServer({
  ...identityOf("server"),
  ca: readFileSync("ca.pem"),
  requestCert: true,
  rejectUnauthorized: false,
  allowHalfOpen: true,
  ALPNProtocols: ["second"],
});
secure.addContext("outside.test", identityOf("outside.test"));
const plain = net.createServer({ allowHalfOpen: true });

const BEHAVIOURS = {
  // Echoes.
  e: (socket) => socket.pipe(socket),
  // Counts the bytes up to the end of the stream.
  c(socket) {
    let count = 0;
    socket.on("data", (bytes) => (count += bytes.length)).resume();
    socket.on("end", () => socket.end(String(count)));
  },
  // Says goodbye, and ends its own direction.
  g: (socket) => socket.resume().end("goodbye"),
  // Floods.
  f: (socket) => socket.end(Buffer.alloc(8 << 20, "0123456789")),
  // Resets.
  r: (socket) => socket.resetAndDestroy(),
  // Starts TLS.
  s: (socket) => socket.write("S", () => secure.emit("connection", socket)),
  // Tells who the client is.
  w: (socket) => socket.end(socket.authorized ? socket.getPeerCertificate().subject.CN : "nobody"),
};

function serve(socket) {
  socket.on("error", () => socket.destroy());
  socket.once("data", (bytes) => {
    socket.pause().unshift(bytes.subarray(1));
    BEHAVIOURS[bytes.toString("latin1", 0, 1)](socket);
  });
}

plain.on("connection", serve).listen(Number(process.argv[2]), "127.0.0.1");
secure.on("secureConnection", serve).listen(Number(process.argv[3]), "127.0.0.1");
await Promise.all([once(plain, "listening"), once(secure, "listening")]);
console.log("ready");
