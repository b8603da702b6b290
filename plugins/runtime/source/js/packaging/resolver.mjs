// Finds the file behind each import of a package in the user's own code.

import fs from "node:fs";
import path from "node:path";

import { installPackages } from "./install.mjs";
import { ancestorsOf, isWithin, packageOf } from "./places.mjs";
import { findProject, manifestIn } from "./project.mjs";

/** As `pluginData`, this makes the plugins leave an import to the bundler. */
export const UNASSISTED = { isUnassisted: true };

const findIn = (folders, name) => folders.map((folder) => path.join(folder, "node_modules", name)).find(fs.existsSync);

export class Resolver {
  #entry;
  #project;
  #watched;
  #installation;

  /** The project is that of the entry's folder, or else that of the command's. */
  constructor(entry, cwd, watched) {
    this.#entry = entry;
    this.#project = findProject(fs.realpathSync(path.dirname(entry)), fs.realpathSync(cwd));
    this.#watched = watched;
    if (this.#project) watched.add(path.join(this.#project.own, "package.json"));
  }

  get tool() {
    return this.#project?.tool ?? "npm";
  }

  /** Returns the file, or "" if there is none. It is the user's own if it belongs to no package. */
  async resolve(build, { path: specifier, resolveDir, kind }) {
    const resolve = async (name, folder) => (await build.resolve(name, { resolveDir: folder, kind, pluginData: UNASSISTED })).path;
    const found = await resolve(specifier, resolveDir);
    const owner = packageOf(found);
    const isOwn = found !== "" && !owner;

    // Without a lock file, the installed packages are all that there is to follow.
    if (!this.#project || (found && !this.#project.lock)) return found;

    const isByName = /^[^./#]/.test(specifier);
    const name = isByName ? /^(@[^/]*\/)?[^/]*/.exec(specifier)[0] : owner?.name;
    if (!name) return found;

    // An alias, such as those in tsconfig.json, needs no installation, and wins over a package of its name.
    const namesake = findIn(ancestorsOf(resolveDir), name);
    if (isOwn && !(namesake && isWithin(found, fs.realpathSync(namesake)))) return found;

    const installation = await (this.#installation ??= installPackages(this.#project, this.#entry, this.#watched));
    const link = findIn(installation.foldersAround(resolveDir), name);
    if (!link) return "";

    const folder = fs.realpathSync(link);
    if (packageOf(folder)) return isByName ? resolve(specifier, link.slice(0, -`/node_modules/${name}`.length)) : folder + found.slice(owner.folder.length);

    // The copy has only the manifest of a workspace's member.
    const member = installation.originalOf(folder);
    if (isOwn) return found;
    return resolve(manifestIn(member)?.exports ? specifier : `.${specifier.slice(name.length) || "/"}`, member);
  }
}
