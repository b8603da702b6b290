/** Validation through the Standard Schema interface, which zod, valibot and ArkType implement. */

import { invalid } from "./checks.js";
import { libraryError } from "./permanence.js";

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

type Result<T> =
  { readonly value: T; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

/** A Standard Schema whose output is `T`. It must validate synchronously. */
export interface Schema<T = unknown> {
  readonly "~standard": {
    readonly validate: (value: unknown) => Result<T> | Promise<Result<T>>;
  };
}

export function checkSchema(option: string, schema: unknown): void {
  if (typeof (schema as Partial<Schema> | null)?.["~standard"]?.validate !== "function") {
    throw invalid(option, "a Standard Schema, such as one of zod", schema);
  }
}

/** Another attempt would get the same value, so a mismatch is permanent. */
export function validated<T>(
  schema: Schema<T>,
  value: unknown,
  what: string,
  mismatch: (message: string) => Error = libraryError,
): T {
  const result = schema["~standard"].validate(value);
  if (result instanceof Promise) {
    result.catch(() => undefined);
    throw libraryError(`the schema for ${what} is asynchronous; use a synchronous one`);
  }
  if (!result.issues) return result.value;

  throw mismatch(`${what} is invalid: ${result.issues.map(describeIssue).join("; ")}`);
}

function describeIssue({ message, path = [] }: Issue): string {
  const keys = path.map((part) => String(typeof part === "object" ? part.key : part));
  return keys.length > 0 ? `\`${keys.join(".")}\`: ${message}` : message;
}
