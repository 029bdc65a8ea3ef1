import type * as Hatchet from './hatchet.js';

// This file loads the adapter for the published SDK, so that a program with only classes never loads that SDK.

let loaded: typeof Hatchet | undefined;
let failure: unknown;

/** adapter returns the adapter. It throws if the SDK is missing, or doesn't fit. */
export function adapter(): typeof Hatchet {
  if (failure) throw failure; // in some bundles, a second require would return a half-loaded module
  try {
    loaded ??= require('./hatchet.js') as typeof Hatchet;
  } catch (error) {
    failure = error;
    throw error;
  }
  return loaded;
}

/** adapterIfUsed returns the adapter if the program has loaded the SDK. */
export function adapterIfUsed(): typeof Hatchet | undefined {
  return loaded ?? (isSdkLoaded() ? adapter() : undefined);
}

let isSdkLoaded = (): boolean => {
  try {
    if (/[\\/]sdk\.[jt]s$/.test(__filename)) {
      const name = '@hatchet-dev/typescript-sdk/v1/parent-run-context-vars'; // in a variable, so that bundlers ignore it
      const file = require.resolve(name);
      isSdkLoaded = () => file in require.cache;
      return isSdkLoaded();
    }
  } catch {
    // The SDK isn't installed, or this is a bundle without the variables of CommonJS.
  }
  // A bundle doesn't show which modules have run. So it counts as a user of the SDK if it contains the SDK.
  isSdkLoaded = () => false;
  try {
    return !!adapter();
  } catch {
    return false;
  }
};
