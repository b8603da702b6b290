// Starts a LocalCluster and prints its URL. Exits without stopping it when the standard input ends.
import { LocalCluster } from "quorate/testing";

console.log((await LocalCluster.start({ timeoutMs: 120_000 })).url);
process.stdin.resume();
