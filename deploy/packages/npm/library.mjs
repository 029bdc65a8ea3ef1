// Compiles the TypeScript library, for the published package and for an installation from git.
import { execFileSync } from 'node:child_process';
import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';

export const root = fileURLToPath(new URL('../../..', import.meta.url));

// buildLibrary writes the JavaScript and the types to sdk/typescript/dist below the directory of a package.
export function buildLibrary(packageDir) {
  const cwd = join(root, 'sdk/typescript');
  const tsc = join(cwd, 'node_modules/typescript/bin/tsc');
  if (!existsSync(tsc)) {
    // An npm that has started this script passes on its flags, and these ones would change what is installed, and where.
    const inherited = /^npm_config_(global|location|prefix|include|omit|dry_run|package_lock.*)$/i;
    const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !inherited.test(name)));
    const flags = ['--omit=dev', '--ignore-scripts', '--prefer-offline', '--no-audit', '--no-fund', '--loglevel=error'];
    execFileSync('npm', ['ci', ...flags], { cwd, env, stdio: 'inherit', shell: process.platform === 'win32' });
  }
  rmSync(join(packageDir, 'sdk/typescript/dist'), { recursive: true, force: true }); // tsc keeps the output of files that are gone
  // `make lint` checks the types. Without the check, the compiler needs half the time.
  for (const [project, out] of Object.entries({ 'tsconfig.build.json': 'dist', browser: 'dist/browser' })) {
    const flags = ['-p', project, '--noCheck', '--outDir', join(packageDir, 'sdk/typescript', out)];
    execFileSync(process.execPath, [tsc, ...flags], { cwd, stdio: 'inherit' });
  }
}
