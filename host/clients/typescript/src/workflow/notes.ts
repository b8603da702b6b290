/** The names of the notes that need feature level 27. */

export const ABORTED = "$aborted/";
export const DOUBT = "$doubt/";
export const EVENTS = "$events/";
export const FAILED = "$failed/";
export const SAVE = "$save/";

/** Whether a write that was refused must not be repeated without this entry. */
export function isIndispensable(name: string): boolean {
  return [ABORTED, DOUBT, EVENTS, SAVE].some((prefix) => name.startsWith(prefix));
}
