// trial.test.mts bundles and minifies this program.
import { existsSync } from 'node:fs';
import { App, Folder, Port, Resource, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';

const options = { sticky: 'HARD' };

class Base extends Stored {
  #folder = new Folder(options);
  web = new Port();

  _hasFolder() {
    return existsSync(this.#folder.path);
  }
}

class Workspace extends Base {
  gpu = new Resource((key) => key.length);
  name = this.key;

  describe() {
    return [this._hasFolder(), this.web.number > 0, this.gpu.amount];
  }
}

async function main() {
  const app = new App();
  const workspaces = app.stateful(Workspace, { name: 'workspace', state: {} });
  const cluster = new FakeCluster(app);
  console.log(JSON.stringify(await workspaces.key('ann').describe()));
  await cluster.stop();
}

void main();
