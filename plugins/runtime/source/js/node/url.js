export const { URL, URLSearchParams } = globalThis;

export const fileURLToPath = (url) => decodeURIComponent(new URL(url).pathname);
export const pathToFileURL = (path) => new URL(encodeURI(path), "file:///app/");
