import * as uuid from "uuid";

export function job({ see, fails }) {
  see(() => [uuid.v4(), uuid.v7()].map(uuid.version));
  see(() => new Set(Array.from({ length: 50 }, () => uuid.v4())).size);
  see(() => [uuid.v5("é", uuid.v5.DNS), uuid.v3("é", uuid.v3.URL), uuid.parse(uuid.MAX)]);
  fails(() => uuid.parse("not an identifier"));
}
