import { resolve } from 'node:path';
import { aBoolean, anObject, checkOptions, invalid, isText, type Rule, show, toMilliseconds } from './base/options.js';
import type { Definition, Method } from './definition.js';
import { NonRetryableError } from './errors.js';
import { describeLateField, findFields, fixField } from './fixed-field.js';
import { type Command, currentScope, type PortSpec } from './scope.js';

// Only a finished constructor shows the names of an instance's fields. So a Port begins without a name and a number, and
// gets both between the constructor and `load`. A worker's registration needs no names: a trial shows whether a class has
// ports (see trial.ts), and each load checks that.

export interface PortOptions {
  /** The time that open requests get when the key leaves its worker, from '0s' to '1h'. The default is '30s'. */
  grace?: string | undefined;
  /**
   * The address that the server sees in the headers of a page's requests: 127.0.0.1 with 'local', which is the default, or the
   * address in the browser with 'public'. A server needs 'public' if it writes absolute URLs into its pages.
   */
  address?: 'local' | 'public' | undefined;
}

export interface StartOptions {
  /** The directory of the process. The default is the worker's current directory. */
  cwd?: string | undefined;
  /** Environment variables. Beside these, the process gets only PATH, HOME, LANG and PORT. */
  env?: Readonly<Record<string, string | undefined>> | undefined;
  /**
   * If false, `start` resolves at once. Requests then wait for the server, or get its error. Use this wherever an edit can
   * break the server, so that the key still loads, and a method can repair it.
   */
  wait?: boolean | undefined;
}

/** PortName is the union of the fields of T that are ports. */
export type PortName<T> = { [K in keyof T]-?: T[K] extends Port ? K : never }[keyof T];

/** OpenPort connects a Port with its number and its process. */
export interface OpenPort {
  readonly number: number;
  start(command: Command, wait: boolean, signal: AbortSignal | undefined): Promise<void>;
  readOutput(signal: AbortSignal | undefined): Promise<string>;
}

/** DeclaredPort is a port that has been found in a field. */
export interface DeclaredPort extends PortSpec {
  connect(open: OpenPort): void;
}

export const maxPorts = 8;

export const aPortName: Rule = {
  allowed: '1 to 32 ASCII letters, digits and underscores',
  accepts: (value) => typeof value === 'string' && /^\w{1,32}$/.test(value),
};

const portRules: Record<keyof PortOptions, Rule> = {
  grace: {
    allowed: "a duration from 0s to 1h, such as '30s'",
    accepts: (value) => toMilliseconds(value) <= toMilliseconds('1h'),
  },
  address: { allowed: "'local' or 'public'", accepts: (value) => value === 'local' || value === 'public' },
};

const isArgument = (value: unknown) => value === '' || isText(value, Number.POSITIVE_INFINITY);

const startRules: Record<keyof StartOptions, Rule> = {
  cwd: { allowed: 'the path of a directory', accepts: (path) => isText(path, 4096) },
  env: anObject,
  wait: aBoolean,
};

interface Field extends Omit<PortSpec, 'name'> {
  /** Such as Workspace.web. */
  title?: string;
  open?: OpenPort;
}

const fields = new WeakMap<Port, Field>();

/**
 * Port lets HTTP requests and WebSockets reach a server of the instance. Declare it as a public field of any class, as in
 * `web = new Port()`. The field's name is the port's name, and a class can have up to 8 ports.
 *
 * In `load`, either call `start`, or let your own code listen on `number` at 127.0.0.1, and stop that server in `close`.
 */
export class Port {
  constructor(options: PortOptions = {}) {
    checkOptions('Port', options, portRules);
    fields.set(this, { graceMs: toMilliseconds(options.grace ?? '30s'), address: options.address ?? 'local' });
  }

  /** A free port on 127.0.0.1, which is reserved until this instance has closed. It is available from `load` on. */
  get number(): number {
    return this.#open('number').number;
  }

  /**
   * Starts a program without a shell, and resolves when it listens on `number`, which it also gets in PORT. If it ends
   * before that, the error has its last output. The process and its children end with the instance, or with the next `start`.
   *
   * In a method, the call's cancellation or timeout ends a process that doesn't listen yet. A `load` outlives its call, so
   * there the wait goes on, and a later call finds the instance.
   *
   * If the process ends by itself, a later request starts it again. If `load` has waited for it, the whole instance is saved,
   * closed and loaded again instead, because the rest of `load` may have prepared the server.
   */
  async start(args: readonly string[], options: StartOptions = {}): Promise<void> {
    const open = this.#open('start');
    const command = commandOf(`start of ${fields.get(this)?.title}`, args, options);
    await open.start(command, options.wait ?? true, signalOfMethod());
  }

  /**
   * Returns the latest 64 KiB that the port's processes in this instance have written to stdout and stderr. A line from Limpet
   * marks the end of each process. If a process is still starting, it first waits up to 10 s until that listens or ends.
   */
  async output(): Promise<string> {
    return this.#open('output').readOutput(signalOfMethod());
  }

  #open(member: string): OpenPort {
    const open = fields.get(this)?.open;
    if (open) return open;
    throw new NonRetryableError(
      `${member} of this Port isn't available: use it in load or in a method, and declare the port as a public field ` +
        'that is not static, as in `web = new Port()`',
    );
  }
}

function signalOfMethod(): AbortSignal | undefined {
  const scope = currentScope();
  return scope?.isHook || scope?.hasEnded ? undefined : scope?.task?.signal;
}

function commandOf(where: string, args: readonly string[], options: StartOptions): Command {
  if (!Array.isArray(args) || !args[0]) {
    throw invalid(where, 'the command', args, "an array with a program and its arguments, such as ['node', 'app.js']");
  }
  const wrong = args.findIndex((argument) => !isArgument(argument));
  if (wrong >= 0) throw invalid(where, `argument ${wrong}`, args[wrong], 'a string without NUL; use String()');
  checkOptions(where, options, startRules);
  const { cwd = '.', env = {} } = options;
  const { PATH, HOME, LANG } = process.env;
  const variables = [...Object.entries({ PATH, HOME, LANG }), ...Object.entries(env)].filter(
    (variable): variable is [string, string] => variable[1] !== undefined,
  );
  for (const [name, value] of variables) {
    if (!/^[^=\0]+$/.test(name)) throw invalid(where, 'a name in env', name, 'a text without = and NUL');
    if (isArgument(value)) continue;
    const kind = typeof value === 'string' ? 'has a NUL' : `is a ${typeof value}`; // the value can be a secret
    throw new TypeError(`${where}: env.${name} ${kind}: must be a string without NUL`);
  }
  return { arguments: [...args], cwd: resolve(cwd), env: Object.fromEntries(variables) };
}

/** findPorts names the ports of a new instance after their fields, and makes these fields read-only. */
export function findPorts(
  { title }: Definition,
  instance: object,
  { loadMethod, trialError }: { loadMethod: Method | undefined; trialError: string | undefined },
): DeclaredPort[] {
  const found = findFields(instance, Port);
  if (found.length > maxPorts) {
    throw new NonRetryableError(`${title} has ${found.length} ports, but the limit is ${maxPorts}`);
  }
  return found.map(([name, port]) => {
    const field = fields.get(port) as Field;
    const describe = (problem: string) => `the Port ${title}.${name} ${problem}`;
    const refuse = (problem: string) => new NonRetryableError(describe(problem));
    if (!aPortName.accepts(name)) throw refuse(`needs another name than ${show(name)}: use ${aPortName.allowed}`);
    if (field.title) throw refuse('is also in another field or instance: write `new Port()` for each field');
    if (!loadMethod) {
      throw new NonRetryableError(describeLateField(`the Port ${title}.${name}`, `${name} = new Port()`, trialError));
    }
    field.title = `${title}.${name}`;
    fixField(instance, name, port, describe("can't be replaced: its number belongs to the instance"));
    return {
      name,
      graceMs: field.graceMs,
      address: field.address,
      connect(open) {
        field.open = open;
      },
    };
  });
}
