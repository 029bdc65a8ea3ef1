// A class in plain JavaScript with CommonJS. Its store is the directory STORE.
//
//   node tally.cjs        runs a worker
//   node tally.cjs KEY    adds 1 to a key, prints the result, and must then exit by itself
const { existsSync, readFileSync, writeFileSync } = require('node:fs');
const { join } = require('node:path');
const { App, Stateful } = require('limpet');

class Tally extends Stateful {
  total = 0;
  file = join(process.env.STORE, this.key);

  load() {
    if (existsSync(this.file)) Object.assign(this, JSON.parse(readFileSync(this.file, 'utf8')));
  }

  save() {
    writeFileSync(this.file, JSON.stringify({ total: this.total, lastCall: this.lastCall }));
  }

  close() {
    console.log(`closed ${this.key}`);
  }

  add(n) {
    this.total += n;
    return this.total;
  }
}

/** Zod doesn't await the first transform if the second one throws. */
function schemaWithTwoFailures(zodModule) {
  const { z } = require(zodModule);
  const user = z.string().transform(() => Promise.reject(new Error('no such user')));
  return z.number().or(z.object({ user, data: z.string().transform((text) => JSON.parse(text)) }));
}

const app = new App();
const tallies = app.stateful(Tally, {
  saves: 'onLeave',
  maxKeys: Number(process.env.MAX_KEYS ?? 10),
  ...(process.env.ZOD && { methods: { add: { input: schemaWithTwoFailures(process.env.ZOD) } } }),
});

if (process.argv[2]) {
  tallies.key(process.argv[2]).add(1).then(console.log);
} else {
  const worker = app.worker('tally', { drainTimeout: '80s' });
  worker.start().then(() => process.exit(99)); // after a signal, the library sets the status
  worker.waitUntilReady().then(() => console.log('ready'));
  process.on('SIGUSR2', () => Promise.reject(new Error('a fault outside of the classes')));
  process.on('exit', () =>
    console.log(`modules of the SDK: ${Object.keys(require.cache).filter((file) => /hatchet/.test(file)).length}`),
  );
}
