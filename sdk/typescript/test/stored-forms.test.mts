// Recorded values that libraries have stored in clusters. They must keep their meaning, so never change one.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { decodeValue, encodeValue } from '../dist/base/values.js';
import { nextChildKey } from '../dist/caller.js';
import { guessError } from '../dist/errors.js';
import type { Loose } from './scripted.mjs';

test('a call has the stored key of its child run', () => {
  const input = { text: 'é', at: 'noon' };
  const request: Loose = { definition: { name: 'ledger' }, method: { name: 'book' }, key: 'k', input };
  assert.equal(nextChildKey({}, request), 'E9vXgKEOsdwD8-FM5_31VEA2VRLpcWi6bUgkjrh_4H0-1');
});

test('a Buffer has the form from which the stored keys of child runs were made', () => {
  const [buffer, stored] = [Buffer.from([0, 255]), '{"type":"Buffer","data":[0,255],"$limpet.bytes":true}'];
  assert.equal(JSON.stringify(encodeValue(buffer, 'input', 'the argument')), stored);
  assert.deepEqual(decodeValue({ input: JSON.parse(stored) }, 'input'), buffer);
});

test('a stored error has its reason', () => {
  for (const text of [
    'no',
    '{"message":"no","stack":"Error: no\\n    at run (worker.js:1:1)"}',
    'no\nTraceback (most recent call last):\n  File "worker.py", line 1, in run',
    'no\ngoroutine 7 [running]:\nmain.run()',
    'no\n    at limpet: code=limpet.crash bytes=2+0',
  ]) {
    const { code, reason } = guessError('run', text);
    assert.deepEqual([code, reason], ['limpet.crash', 'no'], text);
  }
});
