// Plays a page for tests/libraries/contract/test_browser.py, as a caller that tests/libraries/contract/driver.py describes.
import { createInterface } from 'node:readline';
import { connect } from 'limpet/browser';

const statuses = [];
let chunks;

const operations = {
  async reverse(client, { argument }) {
    const request = { data: Uint8Array.from(argument) };
    const streamed = await client.start('reverse', request);
    for await (const _ of streamed); // the result then comes from the stream's last event
    const results = [await client.call('reverse', request), await streamed.result()];
    return results.map(({ data }) => (data instanceof Uint8Array ? [...data] : data));
  },
  /** Makes a call, and returns the first event. */
  event(client, { method, argument }) {
    let watcher;
    return new Promise((onEvent, onError) => {
      watcher = client.watch({ onEvent, onError, onStatus: (problem) => statuses.push(problem?.code) });
      watcher.ready.then(() => client.call(method, argument)).catch(onError);
    }).finally(() => watcher.close());
  },
  /** Attaches to the latest attempt of the oldest call. Returns all calls, and the text of the first chunk. */
  async reload(client) {
    const calls = await client.calls();
    chunks = (await client.attach(calls[0].runId, { latestAttempt: true }))[Symbol.asyncIterator]();
    return { calls, text: (await chunks.next()).value.text };
  },
  /** Returns the remaining chunks after `reload`. */
  async rest() {
    const rest = [];
    for await (const { text, dropped } of { [Symbol.asyncIterator]: () => chunks }) rest.push(dropped ? null : text);
    return rest;
  },
  statuses: async () => statuses,
};

for await (const line of createInterface({ input: process.stdin })) {
  const { id, op, ticket, ...request } = JSON.parse(line);
  const client = connect(() => ticket);
  operations[op](client, request).then(
    (value) => console.log(JSON.stringify({ id, value })),
    (error) => console.log(JSON.stringify({ id, error: { kind: 'other', reason: String(error) } })),
  );
}
