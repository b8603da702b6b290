/**
 * A step's result or a value of the state is stored as JSON. If JSON alone would lose something, a
 * shape beside it says how to restore the value. `docs/reference/value-types.md` has the notation.
 *
 * This module combines the shapes of a container's items, so that uniform items share one.
 */

/**
 * `null` for plain JSON, the name of a scalar type, an object of the members' shapes, or a list that
 * starts with a tag and ends with the shape to apply first.
 */
export type Shape = null | string | Members | unknown[];
export interface Members {
  [key: string]: Shape;
}

// The members of a short array are listed by index, like the fields of an object.
const SHORT_ITEMS_MAX = 16;
// Items that have more fields between them are no rows of one table.
const MERGED_FIELDS_MAX = 256;

export const CHANGEABLE = { writable: true, configurable: true };

/** `forms` are the JSON values of the items, of which at least one has a shape. */
export function ofArray(shapes: Shape[], forms: unknown[]): Shape {
  const common = commonShape(shapes, forms);
  if (common) return ["each", common];
  if (shapes.length <= SHORT_ITEMS_MAX) {
    return Object.fromEntries([...shapes.entries()].filter(([, shape]) => shape));
  }

  const table: Shape[] = [];
  const numbers = new Map<string, number>();
  const runs: [number, number][] = [];
  for (const shape of shapes) {
    const text = JSON.stringify(shape);
    const number = numbers.get(text) ?? table.push(shape) - 1;
    numbers.set(text, number);

    const run = runs.at(-1);
    if (run?.[0] === number) run[1]++;
    else runs.push([number, 1]);
  }
  return ["runs", table, runs.flat()];
}

/** `members` has the shapes that are not `null`, also of the fields that `form` leaves out. */
export function ofObject(members: Members, form: Record<string, unknown>): Shape {
  if (Object.values(members).includes("undefined")) return members;

  const shapes = Object.keys(form).map((key) => member(members, key));
  const common = commonShape(shapes, Object.values(form));
  return common ? ["each", common] : members;
}

/** The shape of one member of an object or an array, unless `shape` has runs. */
export function member(shape: Shape, key: string | number): Shape {
  if (isMembers(shape)) return Object.hasOwn(shape, key) ? (shape[key] ?? null) : null;
  return tagOf(shape) === "each" ? innerOf(shape) : null;
}

/** The shapes of an array's items, whatever container the array stands for. */
export function itemShapes(shape: Shape, count: number): Shape[] {
  while (tagOf(shape) && !isStructure(shape) && tagOf(shape) !== "value") shape = innerOf(shape);
  if (tagOf(shape) !== "runs") return Array.from({ length: count }, (_, at) => member(shape, at));

  const [, table, runs] = shape as [string, Shape[], number[]];
  const shapes = new Array<Shape>(count).fill(null);
  let start = 0;
  for (let at = 0; at + 1 < runs.length; at += 2) {
    const [number = 0, length = 0] = runs.slice(at, at + 2);
    shapes.fill(table[number] ?? null, start, start + length);
    start += length;
  }
  return shapes;
}

export function tagOf(shape: Shape): string | undefined {
  return Array.isArray(shape) && shape.length > 1 ? String(shape[0]) : undefined;
}

export function innerOf(shape: Shape): Shape {
  return (shape as Shape[]).at(-1) ?? null;
}

export function isMembers(shape: Shape): shape is Members {
  return typeof shape === "object" && shape !== null && !Array.isArray(shape);
}

/** Whether the value is a plain object or array, although its members may not be. */
export function isStructure(shape: Shape): boolean {
  return hasMembers(shape) || tagOf(shape) === "runs";
}

export function isSame(one: unknown, other: unknown): boolean {
  if (one === other) return true;
  const areObjects = typeof one === "object" && typeof other === "object";
  return areObjects && JSON.stringify(one) === JSON.stringify(other);
}

/** Sets a field, even one that is called `__proto__`. */
export function put(target: Record<string, unknown>, key: string, value: unknown): void {
  if (key !== "__proto__") target[key] = value;
  else Object.defineProperty(target, key, { ...CHANGEABLE, enumerable: true, value });
}

/** A shape that restores every item. Rows have one even if some have null for a date. */
function commonShape(shapes: Shape[], forms: unknown[]): Shape {
  const common = shapes.reduce(merge, null);
  return shapes.every((own, index) => covers(common, own, forms[index])) ? common : null;
}

/** Returns a candidate, which `covers` has to confirm. */
function merge(one: Shape, other: Shape): Shape {
  if (!one || !other || isSame(one, other)) return one ?? other;

  if (isMembers(one) && isMembers(other) && Object.keys(one).length < MERGED_FIELDS_MAX) {
    const merged = Object.entries(other).map(([key, it]) => [key, merge(member(one, key), it)]);
    return { ...one, ...(Object.fromEntries(merged) as Members) };
  }
  if (differOnlyInside(one, other)) {
    return [...(one as unknown[]).slice(0, -1), merge(innerOf(one), innerOf(other))];
  }
  return tagOf(one) === "each" && isMembers(other) ? other : one;
}

/** Whether `common` makes the same value of `form` as `own` does. */
function covers(common: Shape, own: Shape, form: unknown): boolean {
  if (isSame(common, own)) return true;
  if (common === "undefined") return own === null && form !== null && form !== undefined;
  if (form === null || form === undefined) return own !== "undefined";

  if (hasMembers(common) && (own === null || hasMembers(own))) {
    if (typeof form !== "object") return own === null;

    // A field that is `undefined` is only in the shapes.
    const fields = form as Record<string, unknown>;
    const keys = [fields, ...[common, own].filter(isMembers)].flatMap((it) => Object.keys(it));
    return keys.every((key) => {
      const isPresent = Object.hasOwn(fields, key);
      // Only a shape that names an absent field adds it.
      const shapeOf = (shape: Shape) => (isPresent || isMembers(shape) ? member(shape, key) : null);
      return covers(shapeOf(common), shapeOf(own), isPresent ? fields[key] : undefined);
    });
  }
  return differOnlyInside(common, own) && covers(innerOf(common), innerOf(own), form);
}

function hasMembers(shape: Shape): boolean {
  return isMembers(shape) || tagOf(shape) === "each";
}

function differOnlyInside(one: Shape, other: Shape): boolean {
  if (!Array.isArray(one) || !Array.isArray(other) || tagOf(one) === "runs") return false;
  return isSame(one.slice(0, -1), other.slice(0, -1));
}
