import { isFixedField } from '../fixed-field.js';
import { sourceOf } from '../state/guesses/instance-fields.js';
import type { Stateful } from '../stateful.js';

// Reloads let tests notice a method that relies on more than the stored JSON. The three libraries have the same rule.

const hooks = ['load', 'save', 'rollback', 'close'];

/** isReloadDue chooses every second call, unless a hook or a field could refer to the old state. */
export function isReloadDue(instance: Stateful, callNumber: number): boolean {
  if (callNumber % 2 !== 0 || hooks.some((hook) => hook in instance)) return false;
  if (sourceOf(Object.getPrototypeOf(instance)).hasHiddenFields) return false;
  return Reflect.ownKeys(instance).every((name) => name === 'lastCall' || isFixedField(instance, name));
}
