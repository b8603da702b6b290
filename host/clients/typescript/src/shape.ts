/** Tells a node's JSON from whatever else answers with status 200. */

/** The name of a primitive type, the shape of each item, or the fields that an object must have. */
export type Shape = "string" | "number" | "boolean" | [Shape] | { [field: string]: Shape };

export function hasShape(value: unknown, shape: Shape): boolean {
  if (typeof shape === "string") return typeof value === shape;
  if (Array.isArray(shape)) {
    return Array.isArray(value) && value.every((item) => hasShape(item, shape[0]));
  }
  if (typeof value !== "object" || value === null || Array.isArray(value)) return false;
  // A field whose name ends in `?` must be present, but may be null.
  return Object.entries(shape).every(([name, inner]) => {
    const field = (value as Record<string, unknown>)[name.replace(/\?$/, "")];
    return (field === null && name.endsWith("?")) || hasShape(field, inner);
  });
}
