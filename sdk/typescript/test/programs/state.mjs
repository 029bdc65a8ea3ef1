// The TypeScript classes for tests/libraries/contract/state_table.py.
import { createInterface } from 'node:readline';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { App, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';

const PLANS = { pro: { name: 'pro', features: ['f0'] } };
const CATALOGUE = {};
const RATES = { quote: { usd: 1 }, offer: { usd: 1 } };
const CURRENCIES = { c0: 1 };
const LISTS = new Map();
const [EMPTY, ALSO_EMPTY] = [[], []];

function update(name) {
  if (name === 'account') PLANS.pro.features.push(`f${PLANS.pro.features.length}`);
  else if (name === 'exchange') CURRENCIES[`c${Object.keys(CURRENCIES).length}`] = 1;
  else if (name !== 'cart') RATES[name].usd++;
  else {
    CATALOGUE.lamp ??= { price: 0 };
    CATALOGUE.lamp.price++;
  }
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

class Account extends Stored {
  upgrade() {
    this.state.plan = { ...PLANS.pro };
    return this.state.plan.features;
  }
}

class Cart extends Stored {
  load() {}
  add() {
    this.state.products.push(CATALOGUE.lamp);
    return this.look();
  }
  look() {
    return this.state.products.map(({ price }) => price);
  }
}

class Exchange extends Stored {
  take() {
    this.state.rates = CURRENCIES;
    return Object.keys(this.state.rates).length;
  }
}

const quoting = (name) =>
  class extends Stored {
    async wait() {
      this.state.rates = RATES[name];
      this.state.views++;
      await nextTurn().then(() => update(name));
      return this.state.rates.usd;
    }
    take() {
      this.state.rates = RATES[name];
      return this.state.rates.usd;
    }
  };

class Notes extends Stored {
  close() {} // with a hook, the fake doesn't decode the state again between calls
  clear() {
    this.state.lines = [];
    LISTS.set(`notes of ${this.key}`, this.state.lines);
  }
  write() {
    this.state.lines.push('x');
    LISTS.get(`notes of ${this.key}`).unshift('y');
    return this.state.lines;
  }
}

class Basket extends Stored {
  clear() {
    this.state.lines = EMPTY;
  }
  add() {
    this.state.lines.push(this.key);
    return this.state.lines;
  }
}

class Commented extends Stored {
  /** An earlier version kept the lines in this.#lines. */
  clear() {
    // audit(this, 'clear')
    this.state.lines = ALSO_EMPTY;
  }
  add() {
    this.state.lines.push(this.key);
    return this.state.lines;
  }
}

const app = new App();
const state = {
  access: { everyone: 'read' },
  views: 0,
  plan: { name: 'free', features: [] },
  products: [],
  rates: {},
  lines: [],
};
const [Quote, Offer] = [quoting('quote'), quoting('offer')];
const types = { Document, Account, Cart, Exchange, Quote, Offer, Notes, Basket, Commented };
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
