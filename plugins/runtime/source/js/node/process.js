export default globalThis.process;
export const { env, exit, nextTick, stderr, stdout } = globalThis.process;
