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

/** Answer is the companion's answer to the line `open` or `loaded` of a folder. */
export interface Answer {
  id: number;
  path?: string;
  is_new?: boolean;
  is_stale?: boolean;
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
  /** The ID of a folder that a restarted companion couldn't lock. */
  lost?: number;
  /** The reason why the worker gets no companion. */
  absence?: string;
  /** The reason why restarts are delayed. */
  failure?: string;
}

/**
 * supervise keeps the companion running, and passes the lines from the port on to it. It closes the port when the last
 * process has ended. A new companion locks the answered folders again, and gets the unanswered requests again.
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
      steps.write(firstLine);
      open.forEach((one) => {
        if (one.request) steps.write(one.request);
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
      else if (!line.loaded) Object.assign(firstLine, line);
    },

    receive(line: string): void {
      try {
        const { name, resume, warning, info, disk, disk_error: diskError, answer, lost } = JSON.parse(line);
        if (resume) firstLine.resume = resume;
        if (firstLine.disk ? disk : resume) hasAnswered = true;
        const answered = answer && folders.get(answer.id);
        if (answered) answered.request = undefined;
        if (answered && answer.path) answered.fields.path = answer.path;
        folders.delete(lost);
        port.postMessage({ name, warning, info, disk, diskError, answer, lost } satisfies Notice);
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
    if (!line.stop) return;
    clearTimeout(restart);
    if (child) setTimeout(() => child?.kill('SIGKILL'), stopMs);
    else port.close();
  });
  steps.start();
}
