/** The names of notes, and the prefixes of those that are about an entry. */

export const ABORTED = "$aborted/";
export const DOUBT = "$doubt/";
export const EVENTS = "$events/";
export const FAILED = "$failed/";
export const LAST_WAIT = "$last-wait/";
export const OVERDUE = "$overdue";
export const RUNNING = "$running/";
export const SAVE = "$save/";
export const TRIED = "$tried/";
export const UPGRADED = "$upgraded";
