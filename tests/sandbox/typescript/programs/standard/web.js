import { collect } from "../observe.js";

export function requests({ see, sample, url }) {
  const echo = async (options) => (await fetch(`${url}/web/echo?a=é b`, options)).json();

  sample(
    (random) => [
      random.pick(["POST", "PUT", "PATCH"]),
      random.pick([random.text(), random.bytes()]),
    ],
    (method, body) => echo({ method, body, headers: { "X-Note": "café" } }),
  );
  see(() => echo({ method: "POST", body: new URLSearchParams({ a: "é +" }) }));
  see(() => echo({ method: "POST", body: new Blob(["a"], { type: "text/csv" }) }));
  see(() => echo({ method: "POST", body: new Response("streamed").body, duplex: "half" }));
  see(async () => (await fetch(`${url}/web/wants-agent`)).status);
  see(async () => {
    const form = new FormData();
    form.append("text", "é");
    form.append("file", new File(["content"], "a.txt", { type: "text/plain" }));
    const sent = await echo({ method: "POST", body: form });

    const headers = { "content-type": sent["content-type"] };
    const parsed = await new Response(Buffer.from(sent.body, "latin1"), { headers }).formData();
    return [parsed.get("text"), parsed.get("file").name, await parsed.get("file").text()];
  });
}

export function responses({ see, fails, url }) {
  const get = (path, options) => fetch(`${url}/web/${path}`, options);

  for (const path of ["latin1", "gzip", "lines", "status/204", "status/404"]) {
    see(async () => {
      const response = await get(path);
      return [path, response.ok, response.status, response.statusText, await response.text()];
    });
  }
  for (const status of [302, 303, 307]) {
    see(async () => {
      const response = await get(`redirect/${status}`, { method: "POST", body: "kept?" });
      return [status, response.redirected, response.url.replace(url, ""), await response.json()];
    });
  }
  see(async () => (await get("redirect/302", { redirect: "manual" })).headers.get("location"));
  see(async () => (await get("cookies")).headers.getSetCookie());
  see(async () => crypto.subtle.digest("SHA-1", await (await get("large")).arrayBuffer()));
  see(async () =>
    (await collect((await get("lines")).body.pipeThrough(new TextDecoderStream()))).join(""),
  );
  see(async () => (await fetch("data:text/plain;base64,YQ==")).text());
  fails(() => get("silent", { signal: AbortSignal.timeout(200) }));
  fails(() => get("redirect/302", { redirect: "error" }));
  fails(async () => (await get("lines")).json());
}

export function messages({ see, fails }) {
  see(() => {
    const headers = new Headers({ B: " 1 ", a: "2" });
    headers.append("b", "3");
    return [[...headers], headers.has("A"), headers.get("c")];
  });
  see(async () => {
    const response = Response.json({ a: 1 }, { status: 201 });
    return [
      await response.clone().bytes(),
      [...response.headers],
      await response.json(),
      response.bodyUsed,
    ];
  });
  see(async () => {
    const request = new Request("https://example.org/a", { method: "post", body: "é" });
    return [request.method, request.url, [...request.headers], await request.clone().text()];
  });
  see(async () => {
    const blob = new Blob(["é", Uint8Array.of(97)], { type: "Text/Plain" });
    return [blob.size, blob.type, await blob.slice(1).text()];
  });
  fails(() => new Headers({ "bad name": "1" }));
  fails(async () => {
    const response = new Response("once");
    return [await response.text(), await response.text()];
  });
}

export function streams({ see, fails }) {
  const double = () => new TransformStream({ transform: (it, output) => output.enqueue(it * 2) });

  see(() => collect(ReadableStream.from([1, 2]).pipeThrough(double())));
  see(() => Promise.all(ReadableStream.from(["a"]).tee().map(collect)));
  see(() => collect(ReadableStream.from(["é"]).pipeThrough(new TextEncoderStream())));
  see(() => new Promise((cancel) => new ReadableStream({ cancel }).cancel("enough")));
  fails(() => collect(new ReadableStream({ pull: (output) => output.error(new RangeError()) })));
}
