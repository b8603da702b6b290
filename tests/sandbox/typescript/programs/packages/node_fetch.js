import fetch from "node-fetch";

import { collect } from "../observe.js";

export function job({ see, url }) {
  const json = {
    method: "POST",
    body: '{"text":"é"}',
    headers: { "content-type": "application/json" },
  };

  see(async () => (await fetch(`${url}/web/echo`, json)).json());
  see(async () => (await fetch(`${url}/web/redirect/302`)).json());
  see(async () => (await fetch(`${url}/web/gzip`)).text());
  see(async () => Buffer.concat(await collect((await fetch(`${url}/web/lines`)).body)));
}
