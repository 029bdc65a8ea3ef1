import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

// The launcher of `npx limpet` imports this file, so it must work without the Hatchet SDK.

const packageRoot = join(__dirname, '../../..');

/**
 * findProgram returns the path of the program that was installed with this package, or throws an error that says how to
 * get it. A published package depends on a package for each platform, of which npm installs the matching one. An
 * installation from git builds the program into bin, as `make build` does in a checkout.
 */
export function findProgram(): string {
  const file = process.platform === 'win32' ? 'limpet.exe' : 'limpet';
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
    return require.resolve(`${name}/${file}`);
  } catch {
    const supported = Object.keys(optionalDependencies).map((dependency) => dependency.split('/')[1]);
    throw new Error(
      supported.includes(platform)
        ? `the package ${name} is missing; install limpet again, without --omit=optional`
        : `no program for ${platform}; supported platforms: ${supported.join(', ')}`,
    );
  }
}
