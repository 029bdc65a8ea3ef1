// A worker with a stored class, for the tests of the dashboard in a real cluster.
import { App, log, Stored } from '../../../sdk/typescript/dist/index.js';

class Notes extends Stored {
  async add(text) {
    this.state.lines.push(text);
    log.info(`logged ${text}`);
    await this.stream(`streamed ${text}`);
    return { count: this.state.lines.length };
  }

  repeat(times) {
    return 'x'.repeat(times);
  }

  refuse(text) {
    throw new Error(`refused ${text}`);
  }
}

const app = new App();
app.stateful(Notes, { state: { lines: [] }, maxKeys: 5 });
await app.worker('notes-1').start();
