// The stored form of a turn.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { unpackTurn } from '../../dist/ai/turn.mjs';

test('an item that is no turn of this library fails with bad_state', () => {
  const ofPython = { question: {}, answer: { parts: [] }, messages_json: [], call: 'r' };
  for (const item of [ofPython, 'text', null]) {
    assert.throws(() => unpackTurn(item as never), { code: 'limpet.bad_state' });
  }
});
