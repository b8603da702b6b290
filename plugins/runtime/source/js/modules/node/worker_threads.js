// The sandbox has only the main thread.

export const isMainThread = true;
export const parentPort = null;
export const threadId = 0;
export const workerData = null;
