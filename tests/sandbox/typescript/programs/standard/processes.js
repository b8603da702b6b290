import { execFileSync } from "node:child_process";

/** The sandbox must refuse this by name. */
export function childOutput({ see }) {
  see(() => execFileSync("/bin/echo", ["hello"]));
}
