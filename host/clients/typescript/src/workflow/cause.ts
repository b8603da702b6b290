/** Records what a failed step has thrown, and makes a copy of it for a replay. */

import { types } from "node:util";

import * as errors from "../errors.js";
import { parse, stringify } from "../json.js";
import { endsRun, withOrigin } from "../permanence.js";
import { classOf } from "../problems.js";
import { clip } from "../summary.js";
import { CancelledError, ChildFailedError } from "./api.js";

type ErrorClass = new (message: string, kind: never) => Error;

// With the message, the fields stay below the API's limit of 16 KiB.
const FIELDS_BYTES_MAX = 8 << 10;
// The core reads JSON with up to 128 levels, of which a command takes a few.
const DEPTH_MAX = 100;
const MESSAGE_BYTES_MAX = 1 << 10;
// A secret that crosses a later cut of the message must still be whole when the node looks for it.
const SEARCHED_BYTES_MAX = 16 << 10;
// The journal names a class, but only these are ever constructed. Each precedes its base class.
const CLASSES: ErrorClass[] = [
  errors.ConflictError,
  errors.NotFoundError,
  errors.TaskFailedError,
  errors.TimedOutError,
  errors.UnavailableError,
  errors.QuorateError,
  errors.PermanentError,
  EvalError,
  RangeError,
  ReferenceError,
  SyntaxError,
  TypeError,
  URIError,
];

// A journal has these under their base class, with their own name as the `class`.
const SUBCLASSES = [
  errors.LockLostError,
  errors.OutputRestartedError,
  errors.SubmitManyError,
  CancelledError,
  ChildFailedError,
];

export type Facts = Record<string, unknown>;

export function describeCause(thrown: unknown, messageBytesMax = MESSAGE_BYTES_MAX): Facts {
  try {
    if (typeof thrown !== "object" || thrown === null) return plainFields({ thrown });

    const fields = plainFields(thrown);
    if (!(types.isNativeError(thrown) || thrown instanceof Error)) return { thrown: fields };

    const type = clip(String(thrown.name), 256);
    const message = clip(String(thrown.message), messageBytesMax);
    const className = clip(thrown.constructor.name, 256);
    const base = CLASSES.find((Class) => thrown instanceof Class)?.name;
    const ends_run = thrown instanceof errors.PermanentError ? endsRun(thrown) : undefined;
    return { type, class: className, base, ends_run, message, fields };
  } catch {
    // Any access to a thrown value can throw, for example through a getter.
    return {};
  }
}

/** A sandbox sets `apply`, which returns a cause without its secrets, if it has any. */
export const redaction: { apply?(cause: string): string | undefined } = {};

/** If a thrown value has a secret of a hosted worker, returns the copy that a replay will get. */
export function withoutSecrets(thrown: unknown): unknown {
  const redacted = redaction.apply?.(JSON.stringify(describeCause(thrown, SEARCHED_BYTES_MAX)));
  if (redacted === undefined) return thrown;

  const copy = restoreCause(JSON.parse(redacted) as Facts);
  if (thrown instanceof Error && copy instanceof Error) {
    copy.stack = thrown.stack?.replace(thrown.message, () => copy.message);
  }
  return copy;
}

function plainFields(thrown: object): Facts {
  const fields: Facts = {};
  let space = FIELDS_BYTES_MAX;
  for (const name of Object.keys(thrown)) {
    try {
      const json = stringify({ [name]: (thrown as Facts)[name] });
      if (Buffer.byteLength(json) > space) continue;

      const field: unknown = JSON.parse(json);
      if (isDeeperThan(DEPTH_MAX, field)) continue;
      space -= Buffer.byteLength(json);
      Object.assign(fields, field);
    } catch {
      // The field is not plain data.
    }
  }
  return fields;
}

function isDeeperThan(levels: number, value: unknown): boolean {
  if (typeof value !== "object" || value === null) return false;
  return levels === 0 || Object.values(value).some((inner) => isDeeperThan(levels - 1, inner));
}

/** A worker that uses the HTTP protocol may have recorded anything, or nothing. */
export function factsOf(cause: Uint8Array): Facts {
  try {
    return Object(parse(cause)) as Facts;
  } catch {
    return {};
  }
}

function baseOf({ base, ends_run, fields }: Facts): ErrorClass {
  // The other client libraries record no base class.
  if (base === undefined && ends_run !== undefined) return errors.PermanentError;

  const named = CLASSES.find(({ name }) => name === base);
  if (named || typeof base !== "string") return named ?? Error;

  // A stored cause may have whatever name a bundler had given to one of this library's classes.
  const { kind, name } = Object(fields) as Facts;
  if (typeof kind !== "string") return name === undefined ? Error : errors.PermanentError;
  return kind === "dead-letter" || kind === "cancelled" ? errors.TaskFailedError : classOf(kind);
}

export function restoreCause(facts: Facts): unknown {
  if (typeof facts.type !== "string") return facts.thrown;

  const className = String(facts.class ?? facts.type);
  const Base = baseOf(facts);
  const Class =
    Base.name === className
      ? Base
      : Object.defineProperty(class extends Base {}, "name", { value: className });
  const error = new Class(String(facts.message), undefined as never);

  const Subclass = SUBCLASSES.find(({ name }) => name === className);
  if (Subclass && Object.getPrototypeOf(Subclass) === Base) {
    Object.setPrototypeOf(error, Subclass.prototype);
  }

  if (facts.ends_run === false) withOrigin("library", error);

  const fields = { name: facts.type, ...(facts.fields as Facts | undefined) };
  return Object.defineProperties(error, Object.getOwnPropertyDescriptors(fields));
}
