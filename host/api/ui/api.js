// The signed-in session, and requests to the node that served the page.

const ROLES = ["viewer", "worker", "operator", "admin"];
const TOKEN_KEY = "quorate.token";
/** A read fails this soon without a quorum, so that the page can report the outage. */
const READ_DEADLINE_MS = 4000;
/** Time to wait for a node that does not answer at all. */
const READ_TIMEOUT_MS = 10_000;
/** The same for a write. A retry of many tasks takes several commits. */
const WRITE_TIMEOUT_MS = 30_000;

/** `caller` is the answer of `GET /v1/whoami`, or null while signed out. */
export const session = { token: sessionStorage.getItem(TOKEN_KEY), caller: null };

export const hasRole = (role) => ROLES.indexOf(session.caller?.role) >= ROLES.indexOf(role);

/** Whether the token is limited to namespaces, and so may not read cluster-wide routes. */
export const isLimited = () => session.caller?.namespaces.length > 0;

/** A problem document from the node. The status is 0 if the node did not answer. */
export class ApiError extends Error {
  constructor(status, { detail, next }) {
    super(detail ?? `the node answered with status ${status}`);
    Object.assign(this, { status, next });
  }
}

/** For `catch`: turns a 404 into null. Any other error does not show that the record is gone. */
export function unlessMissing(error) {
  if (error.status !== 404) throw error;
  return null;
}

function noAnswer(method) {
  const next = method
    ? "the change may have been made all the same; check that the node is running"
    : "check that the node is running, or open the dashboard of another node";
  throw new ApiError(0, { detail: "the node does not answer", next });
}

/** Escapes a name for a path. The browser would remove the names `.` and `..`. */
export const segment = (name) => encodeURIComponent(/^\.\.?$/.test(name) ? `/${name}` : name);

/** Encodes the parameters that have a value. An array repeats its parameter. */
export function queryString(params = {}) {
  const pairs = Object.entries(params).flatMap(([name, value]) =>
    [value].flat().map((one) => [name, one]),
  );
  const query = new URLSearchParams(
    pairs.filter(([, value]) => value != null && value !== ""),
  ).toString();
  return query && `?${query}`;
}

async function send(path, params, options) {
  // A relative URL also works behind a proxy that serves the node under a path prefix.
  const url = `..${path}${queryString(params)}`;
  const { token } = session;
  // A header takes one character per byte, and a configured token may be any UTF-8 text.
  const bytes = String.fromCharCode(...new TextEncoder().encode(token));
  const headers = { authorization: `Bearer ${bytes}`, ...options.headers };
  const response = await fetch(url, { ...options, headers, cache: "no-store" }).catch(() =>
    noAnswer(options.method),
  );
  if (response.ok) return response;
  const error = new ApiError(response.status, await response.json().catch(() => ({})));
  if (error.status === 401 && session.caller && session.token === token) signOut(error.message);
  throw error;
}

/** Parses JSON, keeping the digits of 64-bit integers that a number would round. */
function parse(text) {
  const isRounded = (value) => Number.isInteger(value) && !Number.isSafeInteger(value);
  return JSON.parse(text, (_key, value, context) =>
    isRounded(value) ? (context?.source ?? value) : value,
  );
}

/** Sends a request, and reads its whole response within `timeoutMs`. */
async function exchange(path, params, options, timeoutMs) {
  const response = await send(path, params, { ...options, signal: AbortSignal.timeout(timeoutMs) });
  return response.text().catch(() => noAnswer(options.method));
}

export function getText(path, params) {
  const headers = { "quorate-deadline-ms": READ_DEADLINE_MS, "quorate-api-version": 2 };
  return exchange(path, params, { headers }, READ_TIMEOUT_MS);
}

export async function get(path, params) {
  return parse(await getText(path, params));
}

async function write(method, path, params, body, idempotencyKey) {
  const headers = {
    ...(body && { "content-type": "application/json" }),
    ...(idempotencyKey && { "idempotency-key": idempotencyKey }),
  };
  const options = { method, headers, body: body && JSON.stringify(body) };
  const text = await exchange(path, params, options, WRITE_TIMEOUT_MS);
  return text ? parse(text) : null;
}

/** Each sends a write, and resolves once the cluster has committed it. */
export const post = (path, params, body, key) => write("POST", path, params, body, key);
export const put = (path, body) => write("PUT", path, {}, body);
export const remove = (path, params) => write("DELETE", path, params);

/**
 * Yields the data of each server-sent event, and throws a `problem`. `EventSource` cannot send a
 * bearer token.
 */
export async function* events(path, signal, params) {
  const response = await send(path, params, { signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();

  let rest = "";
  let isProblem = false;
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (rest + chunk.value).split("\n");
    rest = lines.pop();
    for (const line of lines) {
      isProblem ||= /^event: ?problem$/.test(line);
      if (!line.startsWith("data:")) continue;

      const data = parse(line.slice("data:".length));
      if (isProblem) throw new ApiError(data.status, data);
      yield data;
    }
  }
}

/** Checks `token` with the node, and stores it until the tab closes. */
export async function signIn(token) {
  session.caller = null;
  session.token = token;
  session.caller = await get("/v1/whoami");
  sessionStorage.setItem(TOKEN_KEY, token);
}

/** Forgets the token, and announces that with a `signout` event whose detail is the reason. */
export function signOut(reason) {
  session.token = session.caller = null;
  sessionStorage.removeItem(TOKEN_KEY);
  dispatchEvent(new CustomEvent("signout", { detail: reason }));
}
