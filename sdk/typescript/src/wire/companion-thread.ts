import type * as Processes from 'node:child_process';
import type { MessagePort } from 'node:worker_threads';

/** Line is a line of JSON for the companion. */
export type Line = Record<string, unknown>;

export interface Launch {
  readonly program: string;
  readonly cwd: string;
  readonly env: NodeJS.ProcessEnv;
  readonly firstLine: Line;
}

/** Answer is the companion's answer to a line about a folder or about ports. */
export interface Answer {
  id: number;
  path?: string;
  is_new?: boolean;
  is_stale?: boolean;
  numbers?: Record<string, number>;
  output?: string;
  error?: string;
  is_final?: boolean;
}

/** Notice is a message for the main thread. */
export interface Notice {
  name?: string;
  warning?: string;
  info?: string;
  disk?: string;
  diskError?: string;
  answer?: Answer;
  /** The ID of a folder or of an instance's ports that a restarted companion couldn't restore. */
  lost?: number;
  /** The ID of an instance's ports, one of whose servers has ended after `load` had awaited it. */
  ended?: number;
  /** The reason why the worker gets no companion. */
  absence?: string;
  /** The reason why restarts are delayed. */
  failure?: string;
}

/** PortState is a port as a new companion gets it. */
interface PortState {
  name: string;
  number?: number;
  /** The command of the latest start, unless a new companion gets the line of that start. */
  start?: Line | undefined;
}

/** PortsState is an element of `instances` in the first line of a new companion. */
interface PortsState {
  ports: PortState[];
  is_ready?: boolean;
}

/** PortsRequest is a line about ports that has no answer yet. */
interface PortsRequest {
  readonly line: Line;
  readonly instance: unknown;
  /** The answer to a cancelled start can still be a success, but a new companion must not get that line. */
  isCancelled?: boolean;
}

let lastId = 0;

/** nextId returns an ID for a folder, for the ports of an instance, or for a request. All of them share the line `answer`. */
export function nextId(): number {
  return ++lastId;
}

/**
 * supervise keeps the companion running, and passes the lines from the port on to it. It closes the port when the last
 * process has ended. A new companion gets the open folders and ports in its first line, and then the unanswered requests.
 *
 * Another thread evaluates the text of this function. So it must use nothing else from a module, and no syntax for which
 * bundlers insert helpers: named inner functions, classes, async, spread and for-of.
 */
export function supervise(load: (name: string) => unknown, port: MessagePort, launch: Launch): void {
  /** After this many short lives in a row, each restart follows a pause. */
  const quickRestarts = 5;
  const shortLifeMs = 1000;
  const minPauseMs = 50;
  const maxPauseMs = 30_000;
  const lastLinesMs = 50;
  const stopMs = 1000;
  const { program, cwd, env, firstLine } = launch;
  let child: Processes.ChildProcess | undefined;
  let restart: NodeJS.Timeout | undefined;
  let began = 0;
  let shortLives = 0;
  let hasAnswered = false;
  /** By ID, from the line `open` until `close`. The fields get the path from the answer. */
  const folders = new Map<unknown, { fields: Line; request: Line | undefined }>();
  /** By ID, from the answer to `open_ports` until `close_ports`. */
  const instances = new Map<unknown, PortsState>();
  /** The instances that have lost a server of their `load`. They are never ready again. */
  const serverless = new WeakSet<PortsState>();
  const latestStarts = new WeakMap<PortState, Line>();
  /** By ID, in the order of their lines. */
  const portRequests = new Map<unknown, PortsRequest>();

  const steps = {
    start(): void {
      began = performance.now();
      try {
        const { spawn } = load('node:child_process') as typeof Processes;
        const stdio: Processes.StdioOptions = ['pipe', 'pipe', 'ignore'];
        child = spawn(program, ['companion'], { cwd, env, stdio, detached: true, windowsHide: true });
        steps.watch(child);
      } catch (error) {
        steps.handleEnd(`can't run ${program}: ${error}`, false);
      }
    },

    watch(own: Processes.ChildProcess): void {
      let rest = '';
      own.on('error', (error) => child === own && steps.handleEnd(`can't run ${program}: ${error.message}`, false));
      // The output never ends if the program has closed its descriptor.
      own.on('exit', () => setTimeout(() => own.stdout?.destroy(), lastLinesMs));
      own.on('close', (status, signal) => {
        const reason = `\`${program} companion\` has ended with status ${signal ?? status}`;
        if (child === own) steps.handleEnd(reason, signal === 'SIGKILL');
      });
      own.stdout?.on('error', () => {});
      own.stdout?.setEncoding('utf8').on('data', (data: string) => {
        const lines = (rest + data).split('\n');
        rest = lines.pop() ?? '';
        lines.forEach(steps.receive);
      });
      own.stdin?.on('error', () => {});
      const open = Array.from(folders.values());
      if (firstLine.disk) firstLine.folders = open.map((one) => one.fields).filter((fields) => fields.path);
      if (firstLine.has_ports) firstLine.instances = Array.from(instances.values());
      steps.write(firstLine);
      open.forEach((one) => {
        if (one.request) steps.write(one.request);
      });
      portRequests.forEach((request, id) => {
        if (request.isCancelled) portRequests.delete(id);
        else steps.write(request.line);
      });
    },

    write(line: Line): void {
      child?.stdin?.write(`${JSON.stringify(line)}\n`);
    },

    /** remember stores a line of the library for the next companion. */
    remember(line: Line): void {
      const loaded = folders.get(line.loaded);
      if (line.open) folders.set((line.open as Line).id, { fields: line.open as Line, request: line });
      else if (line.close) folders.delete(line.close);
      else if (loaded) loaded.request = line;
      else if (line.worker || line.stop) Object.assign(firstLine, line);
      else steps.rememberPorts(line);
    },

    rememberPorts(line: Line): void {
      const fields = (line.open_ports ||
        line.start ||
        line.port_output ||
        line.drain_ports ||
        line.close_ports ||
        {}) as Line;
      const id = line.ports_ready || fields.instance || fields.id;
      const instance = instances.get(id);
      const cancelled = portRequests.get(line.cancel_start);
      if (cancelled) {
        cancelled.isCancelled = true;
        steps.rememberStart(cancelled.line.start as Line, false);
      }
      if (instance && (line.ports_ready || line.drain_ports)) {
        instance.is_ready = !line.drain_ports && !serverless.has(instance);
      }
      const replaced = line.start ? instance?.ports.find((one) => one.name === fields.port) : undefined;
      if (replaced) {
        replaced.start = undefined;
        latestStarts.set(replaced, fields);
      }
      if (line.close_ports) instances.delete(id);
      if (line.close_ports || line.ports_ready) {
        // A repeated drain would undo ports_ready, and a repeated start would follow the close.
        portRequests.forEach((request, requestId) => {
          if (request.instance === id && (line.close_ports || request.line.drain_ports)) portRequests.delete(requestId);
        });
      }
      if (fields.id) portRequests.set(fields.id, { line, instance: id });
    },

    rememberStart(start: Line, hasSucceeded: boolean): void {
      const started = instances.get(start.instance)?.ports.find((one) => latestStarts.get(one) === start);
      const isInLoad = hasSucceeded && start.in_load;
      if (started) started.start = { arguments: start.arguments, cwd: start.cwd, env: start.env, in_load: isInLoad };
    },

    rememberPortsAnswer(answer: Answer): void {
      const line = portRequests.get(answer.id)?.line;
      portRequests.delete(answer.id);
      if (line?.start) steps.rememberStart(line.start as Line, !answer.error);
      const opened = line?.open_ports as PortsState | undefined;
      if (!opened || answer.error) return;
      opened.ports.forEach((one) => {
        one.number = answer.numbers?.[one.name] as number;
      });
      instances.set(answer.id, opened);
    },

    receive(line: string): void {
      try {
        const { name, resume, warning, info, disk, disk_error: diskError, answer, lost, ended } = JSON.parse(line);
        if (resume) firstLine.resume = resume;
        if (firstLine.disk ? disk : resume) hasAnswered = true;
        const answered = answer && folders.get(answer.id);
        if (answered) answered.request = undefined;
        if (answered && answer.path) answered.fields.path = answer.path;
        if (answer) steps.rememberPortsAnswer(answer);
        folders.delete(lost);
        instances.delete(lost);
        const instance = instances.get(ended);
        if (instance) {
          serverless.add(instance);
          instance.is_ready = false;
        }
        port.postMessage({ name, warning, info, disk, diskError, answer, lost, ended } satisfies Notice);
      } catch {
        // Another program can print anything.
      }
    },

    handleEnd(reason: string, wasKilled: boolean): void {
      child = undefined;
      if (firstLine.stop || !hasAnswered) {
        if (!firstLine.stop) port.postMessage({ absence: reason } satisfies Notice);
        port.close();
        return;
      }
      shortLives = performance.now() - began < shortLifeMs ? shortLives + 1 : 0;
      let pauseMs = shortLives > quickRestarts ? minPauseMs : 0;
      if (pauseMs > 0 && !wasKilled) {
        pauseMs = Math.min(minPauseMs << Math.min(shortLives - quickRestarts - 1, 16), maxPauseMs);
        port.postMessage({ failure: reason } satisfies Notice);
      }
      restart = setTimeout(steps.start, pauseMs);
    },
  };

  port.on('message', (line: Line) => {
    steps.remember(line);
    steps.write(line);
    if (line.ports_ready) port.postMessage({ answer: { id: line.ports_ready as number } } satisfies Notice);
    if (!line.stop) return;
    clearTimeout(restart);
    if (child) setTimeout(() => child?.kill('SIGKILL'), stopMs);
    else port.close();
  });
  steps.start();
}
