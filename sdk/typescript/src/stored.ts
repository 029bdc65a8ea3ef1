import { types } from 'node:util';
import {
  aDelay,
  aStoredName,
  checkOptions,
  invalid,
  maxStoredDays,
  type Rule,
  show,
  toMilliseconds,
} from './base/options.js';
import { showStep } from './base/step-name.js';
import { encodeValue } from './base/values.js';
import { encodeArgument } from './definition.js';
import { NonRetryableError, StateError } from './errors.js';
import { currentScope, currentStep, isLateWork, outlivedStep, type Scope, sharedScopeOf } from './scope.js';
import type { KeyState } from './state/key-state.js';
import { bindingOf, Stateful } from './stateful.js';

/** TimerOptions sets the time of a timer. Without one, the timer is due as soon as the current call has completed. */
export type TimerOptions =
  | {
      /** The time from the commit to the call, such as '500ms' or '1h30m'. */
      after?: string;
      at?: undefined;
    }
  | { after?: undefined; at: Date };

/** TimerTarget has the methods of the class T. Calling one of them chooses the call that the timer makes. */
export type TimerTarget<T> = {
  readonly [K in keyof T as K extends keyof Stored<object> | `_${string}`
    ? never
    : T[K] extends (...args: never[]) => void
      ? K
      : never]: T[K] extends (...args: infer A) => void ? (...args: A) => void : never;
};

const timerRules: Record<keyof TimerOptions, Rule> = {
  after: aDelay,
  at: {
    allowed: `a Date at most ${maxStoredDays} days from now`,
    accepts: (value) => types.isDate(value) && value.getTime() - Date.now() <= toMilliseconds(`${maxStoredDays}d`),
  },
};

/**
 * Stored is the base of stateful classes whose state and timers the cluster stores. The changes of a call take effect
 * together with its result, or not at all. The option `state` of `App.stateful` sets the defaults.
 */
export abstract class Stored<State extends object> extends Stateful {
  /** Runs after `state` has lost the changes of a call that hasn't completed, so that the instance can follow. */
  rollback?(): unknown;

  /**
   * The state of this key. Only methods can change it. Listeners and background work get a copy, which includes the
   * changes of the running method. A shared method, and work that has outlived its method, don't see these changes.
   * The function of a step gets its own copy, and work that outlives this function counts as background work.
   */
  get state(): State {
    if (ownScopeOf(this) && !outlivedStep()) return (currentStep()?.guard ?? this.#keyState).value as State;
    const shared = sharedScopeOf(bindingOf(this))?.shared?.state;
    if (shared) return shared.value as State;
    return (isLateWork(this, this.key) ? this.#keyState.copy : this.#keyState.liveCopy) as State;
  }

  set state(value: State) {
    requireMethod(this, 'replace the state');
    this.#keyState.value = value;
  }

  /**
   * Sets a timer that calls a method of this key: `this.timer('nudge', { after: '10m' }).remind(text)`. It replaces a
   * timer with the same name.
   */
  // The compiler can't look into the type `this`. The mapped type makes it infer the members of the subclass instead.
  timer<T>(this: { [K in keyof T]: T[K] } | Stored<State>, name: string, options?: TimerOptions): TimerTarget<T>;
  timer(name: string, options: TimerOptions = {}): unknown {
    const { definition } = requireMethod(this, 'set a timer');
    const where = `the timer ${show(checkName('timer', name))}`;
    checkOptions(where, options, timerRules);
    const { after, at } = options;
    if (after !== undefined && at !== undefined) throw new TypeError(`${where} has both after and at: pass only one`);
    const time = { afterMs: toMilliseconds(after ?? '0s'), atUnixMs: at ? Math.max(1, at.getTime()) : 0 };
    const { timers } = this.#keyState;
    timers.delete(name); // timers that are due together start in the order in which they were set
    timers.set(name, time);
    const entries = definition.methods.map((method) => {
      const choose = (...args: unknown[]) => {
        requireMethod(this, 'set a timer');
        if (method.atMostOnce) {
          throw new TypeError(`${where} can't call ${method.title}: it has the option atMostOnce, but timers repeat`);
        }
        timers.set(name, { ...time, call: { method: method.name, input: encodeArgument(method, args) } });
      };
      return [method.name, choose];
    });
    return Object.fromEntries(entries);
  }

  /** Removes a timer if it exists, also if it is due and its call waits. */
  cancelTimer(name: string): void {
    requireMethod(this, 'cancel a timer');
    this.#keyState.timers.set(checkName('cancelTimer', name), undefined);
  }

  /**
   * Sends any JSON value to the watchers of this key, if the call completes. A call can publish 250 events with 256 KiB
   * together. Beyond that, it throws a StateError with the code 'limpet.state_limit'.
   */
  publish(event: string | number | boolean | object | null): void {
    requireMethod(this, 'publish an event');
    if (event === undefined) throw invalid('publish', 'the argument', event, 'a JSON value');
    this.#keyState.events.add(JSON.stringify(encodeValue(event, 'event', 'the argument of publish')));
  }

  /** The cursor that belongs to `state` now. A watcher that begins after it gets exactly the later events. */
  get cursor(): string {
    const shared = sharedScopeOf(bindingOf(this))?.shared?.state;
    if (!shared) requireMethodOrStep(this, 'read the cursor');
    const { cursor } = shared ?? this.#keyState.events;
    if (!cursor) throw new NonRetryableError('the task has no cursor');
    return cursor;
  }

  /**
   * Deletes the state, the lists, the timers and the events of earlier calls of this key. At once, `state` has its
   * defaults, and the lists are empty. The instance is closed.
   */
  destroy(): void {
    requireMethod(this, 'destroy the key');
    this.#keyState.destroy();
  }

  get #keyState(): KeyState {
    return bindingOf(this).state as KeyState;
  }
}

/** ownScopeOf returns undefined unless the calling code is part of the running method or hook of an instance. */
export function ownScopeOf(instance: Stateful): Scope | undefined {
  const { scope } = bindingOf(instance);
  return scope === currentScope() ? scope : undefined;
}

/** requireMethod throws unless the calling code may change the stored data of an instance. */
export function requireMethod(instance: Stateful, action: string): Scope {
  const [scope, step] = [requireMethodOrStep(instance, action), currentStep() ?? outlivedStep()];
  if (!step) return scope;
  throw new StateError(
    `the step ${showStep(step.name)} can't ${action}, because a later attempt would skip that; ` +
      `return the value from the step, and ${action} in the method`,
  );
}

function requireMethodOrStep(instance: Stateful, action: string): Scope {
  const scope = ownScopeOf(instance);
  if (scope && !scope.isHook) return scope;
  if (sharedScopeOf(bindingOf(instance))) {
    const { name } = instance.constructor;
    throw new StateError(`a shared method of ${name} can't ${action}; use a method that isn't shared`);
  }
  throw new Error(`only a method of ${instance.constructor.name} can ${action}, and no hook or background work`);
}

/** StateOf is the type of the state of a stored class. */
export type StateOf<T> = T extends { state: infer State } ? State : never;

function checkName(where: string, name: string): string {
  if (aStoredName.accepts(name)) return name;
  throw invalid(where, 'name', name, aStoredName.allowed);
}
