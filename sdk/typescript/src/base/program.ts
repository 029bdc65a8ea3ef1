import { existsSync, readFileSync, realpathSync } from 'node:fs';
import { createRequire } from 'node:module';
import { basename, delimiter, isAbsolute, join, resolve } from 'node:path';

// The launcher of `npx limpet` imports this file, so it must work without the Hatchet SDK.

const file = process.platform === 'win32' ? 'limpet.exe' : 'limpet';

/** searchProgram returns the absolute path of LIMPET_BIN, or else of the program of this package or in the PATH. */
export function searchProgram(): string {
  const given = process.env.LIMPET_BIN;
  if (given) return (given === basename(given) && findInPath(given)[0]) || resolve(given);
  try {
    return findProgram();
  } catch (error) {
    // npm puts the launcher of this package into the PATH, and it would fail for the same reason.
    const found = findInPath(file).find(
      (path) => !path.includes('node_modules') && !realpathSync(path).endsWith('.js'),
    );
    if (found) return found;
    throw new Error(`${(error as Error).message}; or set LIMPET_BIN to the path of the program`);
  }
}

function findInPath(name: string): string[] {
  const folders = (process.env.PATH ?? '').split(delimiter).filter(isAbsolute);
  return folders.map((folder) => join(folder, name)).filter(existsSync);
}

/**
 * findProgram returns the path of the program that was installed with this package, or throws an error that says how to
 * get it. A published package depends on a package for each platform, of which npm installs the matching one. An
 * installation from git builds the program into bin, as `make build` does in a checkout.
 */
export function findProgram(): string {
  // The folders above a bundle don't belong to this package.
  if (typeof __dirname === 'undefined' || !/sdk[\\/]typescript[\\/]\w+[\\/]base$/.test(__dirname)) {
    throw new Error('a bundle does not contain the program limpet; add the program to the PATH');
  }
  const packageRoot = join(__dirname, '../../../..');
  const built = join(packageRoot, 'bin', file);
  if (existsSync(built)) return built;

  const { optionalDependencies } = JSON.parse(readFileSync(join(packageRoot, 'package.json'), 'utf8'));
  if (!optionalDependencies) {
    throw new Error(
      'this package has no program, because Go was missing when it was installed from git; ' +
        'install Go and then the package again, or run make build in a checkout',
    );
  }
  const platform = `${process.platform}-${process.arch}`;
  const name = `@limpet-dev/${platform}`;
  try {
    return createRequire(__filename).resolve(`${name}/${file}`);
  } catch {
    const supported = Object.keys(optionalDependencies).map((dependency) => dependency.split('/')[1]);
    throw new Error(
      supported.includes(platform)
        ? `the package ${name} is missing; install limpet again, without --omit=optional`
        : `no program for ${platform}; supported platforms: ${supported.join(', ')}`,
    );
  }
}
