// Serves the quickstart's class and a workflow in one worker. With the argument `run`, it calls the workflow.
import { app, chats } from './chat.mjs';

const relay = app.hatchet.task({
  name: 'relay',
  retries: 3,
  fn: async () => ({ history: await chats.key('conv-17').say('plum') }),
});

if (process.argv[2] === 'run') {
  console.log(await relay.run({}));
  process.exit(0); // the SDK keeps its connection open
}
await app.worker('both', { workflows: [relay] }).start();
