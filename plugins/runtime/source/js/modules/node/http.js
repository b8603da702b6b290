import { clientOf } from "../http/module.js";
import { ClientRequest } from "../http/request.js";

export { IncomingMessage } from "../http/incoming.js";
export { ClientRequest, validateHeaderName, validateHeaderValue } from "../http/request.js";
export const { Agent, get, globalAgent, request } = clientOf("http:", ClientRequest);
