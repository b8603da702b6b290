// Small applications in temporary folders, which find this library and the test's cluster.
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

import { LIBRARY } from "./internals.js";

const root = mkdtempSync(join(tmpdir(), "quorate-projects-"));
process.on("exit", () => rmSync(root, { recursive: true }));

/** Creates a project with these files. A value with a `link` is a symbolic link. */
export function project(files) {
  const folder = mkdtempSync(join(root, "app-"));
  function write(changes) {
    for (const [name, content] of Object.entries(changes)) {
      const path = join(folder, name);
      mkdirSync(dirname(path), { recursive: true });
      if (typeof content === "string") writeFileSync(path, content);
      else symlinkSync(content.link, path);
    }
  }

  const library = { link: fileURLToPath(new URL("..", LIBRARY)) };
  write({ "package.json": '{"type": "module"}', "node_modules/quorate": library, ...files });
  return { write, path: (name) => join(folder, name) };
}
