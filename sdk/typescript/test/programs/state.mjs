// The TypeScript classes for tests/libraries/contract/state_table.py.
import { createInterface } from 'node:readline';
import { App, AppError, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';

const planOf = () => ({ name: 'pro', features: ['f0'] });
const PLANS = { account: planOf(), shallow: planOf(), copier: planOf() };
const FROZEN_PLAN = Object.freeze({ name: 'pro', features: Object.freeze(['f0']) });
const RATES = { usd: 1 };

function update(name) {
  if (name === 'quote') RATES.usd++;
  else PLANS[name].features.push('f1');
}

class Document extends Stored {
  view() {
    this.state.views++;
    return Object.keys(this.state.access).sort();
  }
  hide() {
    delete this.state.access.everyone;
  }
}

const shopping = (starter) =>
  class extends Stored {
    add() {
      this.state.cart ??= starter;
      this.state.cart.items.push(this.key);
      return this.view();
    }
    fail() {
      this.add();
      throw new AppError('declined', 'the card is declined');
    }
    view() {
      return this.state.cart?.items ?? [];
    }
  };

const upgrading = (getPlan) =>
  class extends Stored {
    upgrade() {
      this.state.plan = getPlan();
      return this.view();
    }
    view() {
      return this.state.plan.features;
    }
  };

class Quote extends Stored {
  take() {
    this.state.rates = RATES;
    return this.view();
  }
  view() {
    return this.state.rates.usd;
  }
  peek() {
    return RATES.usd;
  }
}

class Notes extends Stored {
  note;
  begin() {
    this.note = { text: '' };
    this.state.notes.push(this.note);
  }
  write() {
    this.note ??= this.state.notes.at(-1);
    this.note.text += 'x';
  }
  fail() {
    this.note.text += 'y';
    throw new AppError('declined', 'the note is declined');
  }
  link() {
    this.begin();
    this.state.latest = this.note;
  }
  view() {
    return this.state.notes.map(({ text }) => text);
  }
}

const app = new App();
const state = {
  access: { everyone: 'read' },
  views: 0,
  cart: null,
  plan: { name: 'free', features: [] },
  rates: {},
  notes: [],
  latest: null,
};
const types = {
  Document,
  Starter: shopping({ items: [] }),
  Basket: shopping({ items: [] }),
  Account: upgrading(() => PLANS.account),
  Shallow: upgrading(() => ({ ...PLANS.shallow })),
  Copier: upgrading(() => structuredClone(PLANS.copier)),
  Frozen: upgrading(() => FROZEN_PLAN),
  Quote,
  Notes,
  Linked: Notes,
};
const classes = new Map(
  Object.entries(types).map(([title, type]) => {
    const name = title.toLowerCase();
    return [name, app.stateful(type, { name: name + process.env.CLASS_SUFFIX, state })];
  }),
);

const fake = process.argv[2] === 'fake' ? new FakeCluster(app) : undefined;
if (!fake) {
  const worker = app.worker('state');
  void worker.start();
  await worker.waitUntilReady();
}

const operations = {
  update,
  leave: (name, key) => fake.release(classes.get(name), key),
  import: (name, key, fields) => fake.setState(classes.get(name), key, fields),
  async call(name, key, method) {
    const instance = classes.get(name).key(key);
    return instance[method]().catch((error) => error.code || error.message);
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const [operation, ...details] = JSON.parse(line);
  console.log('answer', JSON.stringify((await operations[operation](...details)) ?? null));
}
process.exit(0);
