/** Looks up a place of a script in a table of packaging/lines.mjs. Returns the `file` and the `line`, if any. */
export function originIn(table, line, column) {
  const parts = (table.lines[line - 1] ?? "").split(" ").map((part) => part.split(","));
  const [, file, origin] = parts.findLast(([start]) => start < column) ?? [];
  return file ? { file: table.files[file], line: Number(origin) } : undefined;
}

/** For each script that has a table, the table's file. */
export const TABLES = { "worker.js": "/app/worker.lines", "packages.js": "/quorate/packages.lines" };
