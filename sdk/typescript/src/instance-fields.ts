/** Matches the use of a private field, also after a compiler or the program has moved the field into a map. */
const hiddenField = /\.#|private(Field|Get|Set|Add)|\.[gs]et\(this\b/i;

const hasHiddenFieldsByPrototype = new WeakMap<object, boolean>();

/** mayKeepReferences reports whether an instance has a field that can refer to a part of its state. */
export function mayKeepReferences(instance: object): boolean {
  const holdsObject = (name: string | symbol) => {
    const value = Object.getOwnPropertyDescriptor(instance, name)?.value;
    return Object(value) === value;
  };
  return Reflect.ownKeys(instance).some(holdsObject) || hasHiddenFields(Object.getPrototypeOf(instance));
}

/** hasHiddenFields reads the source of the program's classes, because reflection doesn't show private fields. */
function hasHiddenFields(prototype: object | null): boolean {
  const isOfProgram = prototype !== null && !Object.hasOwn(prototype, 'state');
  if (!isOfProgram) return false;
  let found = hasHiddenFieldsByPrototype.get(prototype);
  if (found === undefined) {
    found = hiddenField.test(String(prototype.constructor)) || hasHiddenFields(Object.getPrototypeOf(prototype));
    hasHiddenFieldsByPrototype.set(prototype, found);
  }
  return found;
}
