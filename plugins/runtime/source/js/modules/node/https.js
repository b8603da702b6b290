import * as http from "node:http";

import { clientOf } from "../http/module.js";

export const { Agent, get, globalAgent, request } = clientOf("https:", http.ClientRequest, http.Agent);
