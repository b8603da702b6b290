/** Tells a node's JSON from whatever else answers with status 200. */

/** The name of a primitive type, the shape of each item, or the fields that an object must have. */
export type Shape = "string" | "number" | "boolean" | [Shape] | { [field: string]: Shape };

export function hasShape(value: unknown, shape: Shape): boolean {
  if (typeof shape === "string") return typeof value === shape;
  if (Array.isArray(shape)) {
    return Array.isArray(value) && value.every((item) => hasShape(item, shape[0]));
  }
  if (typeof value !== "object" || value === null || Array.isArray(value)) return false;

  for (const name of Object.keys(shape)) {
    // A field whose name ends in `?` must be present, but may be null.
    const isNullable = name.endsWith("?");
    const field = (value as Record<string, unknown>)[isNullable ? name.slice(0, -1) : name];
    if (field === null && isNullable) continue;
    if (!hasShape(field, shape[name] as Shape)) return false;
  }
  return true;
}
