import dotenv from "dotenv";

export function job({ see }) {
  see(() => dotenv.parse(Buffer.from('A=1 # a comment\nexport B="two\\nlines"')));
  see(() => {
    dotenv.populate(process.env, { GREETING: "ignored", ADDED: "yes" });
    return [process.env.GREETING, process.env.ADDED];
  });
  see(() => dotenv.config({ quiet: true }).parsed);
}
