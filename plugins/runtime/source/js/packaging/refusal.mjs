/** A problem in the user's code. Its message is all that the user sees. */
export class Refusal extends Error {}
