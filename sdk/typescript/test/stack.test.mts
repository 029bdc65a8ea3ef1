import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { stackOf } from '../dist/base/stack.js';
import { timed } from '../dist/base/times.js';
import { parseJson } from '../dist/base/values.js';
import { outsideOfScopes } from '../dist/scope.js';

/** Returns the error of a function that the library calls. */
function errorOf(fn: () => unknown): unknown {
  try {
    timed(undefined, 'method', fn);
  } catch (error) {
    return error;
  }
  assert.fail('the function has not thrown');
}

/** Returns an error with only frames of the library. */
function libraryError(cause?: unknown): unknown {
  const error = errorOf(() => timed(undefined, 'method', undefined as never)) as Error;
  error.stack = error.stack?.replace(/\n.*stack\.test.*/g, '') ?? '';
  return Object.assign(error, { cause });
}

const functionsOf = (error: unknown) =>
  [...stackOf(error).matchAll(/^ +(?:at|caused by) (\S+)/gm)].map(([, name]) => name);

function reads(): unknown {
  return readFileSync('');
}

function parses(): unknown {
  return JSON.parse('{');
}

function usesLibrary(): unknown {
  return parseJson('{');
}

test("a stack has only the user's code, and what this code has called", () => {
  assert.deepEqual(functionsOf(errorOf(reads)), ['reads']);
  assert.deepEqual(functionsOf(errorOf(parses)), ['JSON.parse', 'parses']);
  assert.deepEqual(functionsOf(errorOf(usesLibrary)), ['usesLibrary']);
  assert.equal(stackOf(libraryError()), '');
  assert.equal(stackOf('text'), '');
});

test('the stack of a callback includes the code that has passed it to the library', () => {
  function passesCallback(): unknown {
    return outsideOfScopes(parses);
  }
  assert.deepEqual(functionsOf(errorOf(passesCallback)), ['JSON.parse', 'parses', 'passesCallback']);
});

test('a stack includes causes and members, and each of them once', () => {
  assert.deepEqual(functionsOf(libraryError(errorOf(reads))), ['reads']);
  const member = errorOf(parses) as Error;
  function groups(): never {
    throw new AggregateError([member, libraryError()], 'all have failed');
  }
  member.cause = errorOf(groups);
  assert.deepEqual(functionsOf(member.cause), ['groups', 'SyntaxError:', 'JSON.parse', 'parses']);
});
