import pino from "pino";

export function job({ see }) {
  see(() => {
    const lines = [];
    const options = { base: null, timestamp: false, redact: ["card"] };
    const logger = pino(options, { write: (line) => lines.push(line) });
    logger.child({ order: 7 }).info({ card: "4242" }, "paid %d", 12);
    logger.debug("below the level");
    return lines;
  });
  see(() => pino().info("to the standard output"));
}
