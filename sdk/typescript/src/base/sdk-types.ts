// The types of the published SDK that appear in the library's own. The SDK is an optional peer: without it, these types
// are `any`. The compiler keeps a directive in the declarations only if it has the form of a documentation comment.

// biome-ignore-all lint/suspicious/noTsIgnore: there is no error if the SDK is installed
/** @ts-ignore */
export type { Context, CreateWorkerOpts, HatchetClient } from '@hatchet-dev/typescript-sdk/v1';
