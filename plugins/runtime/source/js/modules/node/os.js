// Describes the sandbox, and not the machine under it.

export const EOL = "\n";
export const devNull = "/dev/null";

export const arch = () => process.arch;
export const machine = () => process.arch;
export const platform = () => process.platform;
export const type = () => "Linux";
export const release = () => "0.0.0";
export const version = () => "sandbox";
export const endianness = () => "LE";
export const hostname = () => "sandbox";
export const homedir = () => process.env.HOME ?? "/";
export const tmpdir = () => process.env.TMPDIR ?? "/tmp";
export const availableParallelism = () => 1;
export const uptime = () => process.uptime();

// Node.js gives these answers too where the system hides the details.
export const cpus = () => [];
export const networkInterfaces = () => ({});
