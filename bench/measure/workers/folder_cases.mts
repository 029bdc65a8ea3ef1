// The TypeScript worker of `make measure NAME=folders`. ../folders.go describes its classes.
import { App, Folder, Stored } from 'limpet';

class Bare extends Stored<{ count: number }> {
  async add(): Promise<boolean> {
    return ++this.state.count === 1;
  }
}

class Checkout extends Stored<{ count: number }> {
  folder = new Folder({ sticky: 'SOFT' });

  async add(): Promise<boolean> {
    this.state.count++;
    return this.folder.isNew;
  }
}

const app = new App();
app.stateful(Bare, { state: { count: 0 } });
app.stateful(Checkout, { state: { count: 0 } });
await app.worker('folders').start();
