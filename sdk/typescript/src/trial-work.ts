import { createHook } from 'node:async_hooks';
import type { Definition } from './definition.js';
import { NonRetryableError } from './errors.js';
import { currentOrigin, outsideOfScopes, withOrigin } from './scope.js';

// The constructor of a trial (see trial.ts) can start promises and timers, as in `ready = this.connect()`. They go on without
// a key, so they often fail, and no method or hook ever awaits or stops them. This file keeps such work from ending the
// process, from keeping it alive, and from calling keys.

const origin = 'a constructor that the worker has run without a key';

/** The members in which Node.js keeps the callbacks of timers, by the type of the resource. */
const callbackNames: Record<string, string> = {
  Timeout: '_onTimeout',
  Immediate: '_onImmediate',
  TickObject: 'callback',
};

let hasStartedWork = false;

/** The hook costs time for each promise, so it stays enabled only if a trial has started asynchronous work. */
const hook = createHook({
  init(_id, type, _triggerId, resource) {
    if (currentOrigin() !== origin) return;
    hasStartedWork = true;
    const callbackName = callbackNames[type];
    if (callbackName) ignoreErrors(resource, callbackName);
    // The resource is still under construction.
    if (resource instanceof Promise) later(() => resource.catch(() => {}));
    else if (type === 'Timeout') later(() => (resource as NodeJS.Timeout).unref());
  },
});

function later(fn: () => unknown): void {
  outsideOfScopes(() => queueMicrotask(fn));
}

/** ignoreErrors wraps the callback of a timer. An interval ends with its first error. */
function ignoreErrors(resource: object, name: string): void {
  const callback: unknown = Reflect.get(resource, name);
  if (typeof callback !== 'function') return;
  Reflect.set(resource, name, (...args: unknown[]) => {
    try {
      callback.apply(resource, args);
    } catch {
      if (name === callbackNames.Timeout) clearInterval(resource as NodeJS.Timeout);
    }
  });
}

/** runAsTrial calls a function that runs the constructor of a trial. */
export function runAsTrial(construct: () => unknown): void {
  hook.enable();
  try {
    // A fake cluster can begin a trial during a method.
    outsideOfScopes(() => withOrigin(origin, construct));
  } finally {
    if (!hasStartedWork) hook.disable();
  }
}

/** refuseInTrial throws if a trial has started the calling code, which is about to use the keys of a class. */
export function refuseInTrial({ title }: Definition): void {
  if (currentOrigin() !== origin) return;
  throw new NonRetryableError(`${origin} can't use the keys of ${title}; start this work in the hook load`);
}
