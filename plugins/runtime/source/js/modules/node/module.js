import sandbox from "sandbox";

export const builtinModules = Object.keys(sandbox.shapes);
export const isBuiltin = (name) => sandbox.isBuiltin(name);

export function createRequire(place) {
  return sandbox.requireFrom(String(place).startsWith("file:") ? decodeURIComponent(new URL(place).pathname) : place);
}
