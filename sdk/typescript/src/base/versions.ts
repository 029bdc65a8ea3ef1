/**
 * The oldest version and the first untested version of each optional package, as in peerDependencies. The adapters rely on
 * behaviour that these packages don't promise, and that can change in a minor release.
 */
export const ranges = {
  '@hatchet-dev/typescript-sdk': ['1.33.2', '1.57.0'],
  ai: ['7.1.24', '7.2.0'],
} as const;

type PackageName = keyof typeof ranges;

/** requireVersion throws unless the installed version of a package is in its range. */
export function requireVersion(name: PackageName, installed: string): void {
  const [oldest, firstUntested] = ranges[name];
  const isBefore = (limit: string) => installed.localeCompare(limit, 'en', { numeric: true }) < 0;
  if (isBefore(oldest) || !isBefore(firstUntested)) throw wrongVersion(name, installed);
}

/** wrongVersion returns the error for a version outside the range, or for a version in the range with a problem. */
export function wrongVersion(name: PackageName, installed: string, problem?: string): Error {
  const wanted = `${name}@>=${ranges[name].join(' <')}`;
  const advice = problem
    ? `, but ${problem}; upgrade limpet, or install another of these versions`
    : `; run npm install '${wanted}'`;
  return new Error(`this feature of limpet needs ${wanted}, and the installed version is ${installed}${advice}`);
}
