import axios from "axios";

export function job({ see, fails, url }) {
  const client = axios.create({ baseURL: `${url}/web` });
  const data = async (response) => (await response).data;

  see(() =>
    data(
      client.post(
        "/echo",
        { text: "é" },
        { params: { a: 1 }, auth: { username: "a", password: "b" } },
      ),
    ),
  );
  see(() => data(client.put("/echo", new URLSearchParams({ a: "é" }))));
  see(() => data(client.get("/redirect/302")));
  see(() => data(client.get("/gzip")));
  fails(() => client.get("/status/500"));
  fails(() => client.get("/silent", { timeout: 200 }));
}
