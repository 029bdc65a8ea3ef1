// A worker with the class site, for the tests of pages. Each key runs site-server.mjs, which records its requests in the directory
// that the first argument names.
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { App, Port, Stateful } from '../../../sdk/typescript/dist/index.js';

class Site extends Stateful {
  web = new Port();

  async load() {
    const server = fileURLToPath(new URL('site-server.mjs', import.meta.url));
    await this.web.start([process.execPath, server, this.key, join(process.argv[2], `${this.key}.jsonl`)]);
  }
}

const app = new App();
app.stateful(Site);
await app.worker('site-1').start();
