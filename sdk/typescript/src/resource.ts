import { invalid, isObject, type Rule, show } from './base/options.js';
import type { Definition } from './definition.js';
import { NonRetryableError } from './errors.js';
import { describeLateField, findFields, fixField } from './fixed-field.js';
import { currentScope, type Scope } from './scope.js';

// A worker needs the name of a resource for its registration, and the amount before it constructs an instance. It gets both
// from a trial run of the constructor; see trial.ts. Each load checks that the real instance declares the same.

/** ResourceAmount is the amount that each key needs, or a function that returns the amount for a key. */
export type ResourceAmount = number | ((key: string) => number | Promise<number>);

/** ResourcePolicy is the checked resource of a class. */
export interface ResourcePolicy {
  readonly name: string;
  readonly amount: ResourceAmount;
}

/** The cluster counts in whole thousandths of the user's unit, so that its sums are exact. */
export const thousandthsPerUnit = 1000;
const maxUnits = 1e12;

const aName: Rule = {
  allowed: '1 to 32 ASCII letters, digits and underscores',
  accepts: (value) => typeof value === 'string' && /^\w{1,32}$/.test(value),
};

const aTotal: Rule = {
  allowed: 'a number from 0 to 10^12',
  accepts: (value) => typeof value === 'number' && value >= 0 && value <= maxUnits,
};

const anAmount: Rule = {
  allowed: 'a number above 0 and up to 10^12',
  accepts: (value) => aTotal.accepts(value) && value !== 0,
};

/** anObjectOfTotals refuses a Map, whose entries readTotals wouldn't see. */
export const anObjectOfTotals: Rule = {
  allowed: 'an object with amounts by name, such as { gpu: 24 }',
  accepts: (value) => isObject(value) && !(Symbol.iterator in value),
};

/** ResourceListener gets each new Resource with its argument. It returns the key's amount, or undefined in a trial. */
type ResourceListener = (resource: Resource, amount: ResourceAmount) => number | undefined;

/** Set while the library runs a constructor. */
let onResource: ResourceListener | undefined;

/**
 * Resource declares how much of a worker's resource an instance holds, such as gigabytes of GPU memory. Declare it as a
 * public field of any class: `gpu = new Resource(14)` or `gpu = new Resource((key) => sizes[key])`. The field's name is the
 * resource's name in the worker's option `resources`. To read it, a worker runs the class's constructor once at its start,
 * without a key. So put it before the fields that need the key.
 *
 * The function runs before each load, when the key has no instance yet. So it can't use `this`.
 */
export class Resource {
  readonly #amount: number | undefined;

  constructor(amount: ResourceAmount) {
    if (!onResource) {
      throw new NonRetryableError(
        "a Resource must be a field of a Stateful or Stored class, as in `gpu = new Resource(14)`, and can't be static",
      );
    }
    this.#amount = onResource(this, amount);
  }

  /** The amount that this instance holds until its `close` has returned and the processes of its ports have ended. */
  get amount(): number {
    if (this.#amount === undefined) throw new Error('a Resource has no amount without a key');
    return this.#amount;
  }
}

/** withResources calls a function that runs a constructor, and passes each new Resource to the listener. */
export function withResources<T>(listener: ResourceListener, construct: () => T): T {
  onResource = listener;
  try {
    return construct();
  } finally {
    onResource = undefined;
  }
}

/** toThousandths rounds to millionths first, so that the noise in 0.1 + 0.2 doesn't count. */
function toThousandths(units: number, round: (value: number) => number): number {
  const whole = Math.floor(units); // the millionths of a large number aren't exact
  return whole * thousandthsPerUnit + round(Math.round((units - whole) * 1e6) / 1000);
}

/** amountInThousandths rounds up, so that a key never holds more than the cluster has counted. */
export function amountInThousandths(units: number): number {
  return Math.max(1, toThousandths(units, Math.ceil));
}

/** readTotals checks the option `resources`, and returns its totals in thousandths, rounded down. */
export function readTotals(where: string, resources: Readonly<Record<string, number>> = {}): Map<string, number> {
  const totals = new Map<string, number>();
  for (const [name, total] of Object.entries(resources)) {
    if (!aName.accepts(name)) throw invalid(where, 'a name in resources', name, aName.allowed);
    if (!aTotal.accepts(total)) throw invalid(where, `resources.${name}`, total, aTotal.allowed);
    totals.set(name, toThousandths(total, Math.floor));
  }
  return totals;
}

/** readResource checks the resources that a trial has found, by the names of their fields. It throws a TypeError. */
export function readResource(
  { title }: Definition,
  fields: ReadonlyMap<string, ResourceAmount>,
): ResourcePolicy | undefined {
  if (fields.size > 1) throw new TypeError(describeTooMany(title, [...fields.keys()]));
  const [field] = fields;
  if (!field) return undefined;
  const [name, amount] = field;
  if (!aName.accepts(name)) throw invalid(`the Resource of ${title}`, "the field's name", name, aName.allowed);
  if (typeof amount === 'function' || anAmount.accepts(amount)) return { name, amount };
  throw invalid(`the Resource ${title}.${name}`, 'the amount', amount, `${anAmount.allowed}, or a function of the key`);
}

function describeTooMany(title: string, names: readonly string[]): string {
  return `${title} has the resources ${names.join(' and ')}, but the limit is one: keep the scarcest`;
}

const amountScopes = new WeakSet<Scope>();

/** isComputingAmount reports whether the calling code is part of the function of this class's Resource. */
export function isComputingAmount(definition: Definition): boolean {
  const scope = currentScope();
  return scope?.definition === definition && amountScopes.has(scope);
}

/** amountFor returns the amount of a key in the user's unit. It needs a scope of its own, and rejects a wrong amount. */
export async function amountFor({ title }: Definition, { name, amount }: ResourcePolicy, key: string): Promise<number> {
  amountScopes.add(currentScope() as Scope);
  const units = typeof amount === 'function' ? await amount(key) : amount;
  if (anAmount.accepts(units)) return units;
  throw invalid(`the Resource ${title}.${name}`, `the amount for the key ${show(key)}`, units, anAmount.allowed);
}

/** constructWithResource runs a constructor. The key's amount is undefined if the trial has found no resource. */
export function constructWithResource<T extends object>(
  { title }: Definition,
  { resource: policy, trialError }: { resource: ResourcePolicy | undefined; trialError: string | undefined },
  units: number | undefined,
  construct: () => T,
): T {
  const declared = new Map<Resource, ResourceAmount>();
  const instance = withResources((resource, amount) => {
    declared.set(resource, amount);
    if (policy) return units;
    throw new NonRetryableError(describeLateField(`the Resource of ${title}`, 'gpu = new Resource(14)', trialError));
  }, construct);
  if (!policy) return instance;
  const fields = findFields(instance, Resource);
  const names = fields.map(([name]) => name);
  if (names.length > 1) throw new NonRetryableError(describeTooMany(title, names));
  const [name, resource] = fields[0] ?? [];
  const amount = resource && declared.get(resource);
  const isSame = typeof amount === 'function' ? typeof policy.amount === 'function' : amount === policy.amount;
  const where = `the Resource ${title}.${policy.name}`;
  if (name !== policy.name || !isSame) {
    if (trialError && declared.size > 1) {
      throw new NonRetryableError(
        describeLateField(`the last Resource of ${title}`, `${name} = new Resource(14)`, trialError),
      );
    }
    throw new NonRetryableError(`${where} must be declared alike for all keys: pass a function of the key`);
  }
  fixField(instance, name, resource, `${where} can't be replaced: the cluster has counted its amount`);
  return instance;
}
