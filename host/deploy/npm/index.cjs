"use strict";

const process = require("node:process");

const manifest = require("./package.json");

/** Returns the path of the `quorate` binary in this platform's package. */
exports.binaryPath = function binaryPath() {
  const platform = `${process.platform}-${process.arch}`;
  const name = `${manifest.name}-${platform}`;
  if (!(name in (manifest.optionalDependencies ?? manifest.peerDependencies))) {
    throw new Error(`Quorate has no binary for ${platform}; build it from source`);
  }

  try {
    return require.resolve(`${name}/quorate`);
  } catch (cause) {
    const advice = `install ${name}-${manifest.version}.tgz beside ${manifest.name}`;
    throw new Error(`cannot find the package with the quorate binary; ${advice}`, { cause });
  }
};
