import Ajv from "ajv";

export function job({ see, fails }) {
  const validate = new Ajv({ allErrors: true }).compile({
    type: "object",
    properties: {
      amount: { type: "integer", minimum: 1 },
      name: { type: "string", pattern: "^\\w+$" },
    },
    required: ["amount"],
  });

  for (const value of [{ amount: 3 }, { amount: 0, name: "a b" }, {}]) {
    see(() => [validate(value), validate.errors]);
  }
  fails(() => new Ajv().compile({ type: 3 }));
}
