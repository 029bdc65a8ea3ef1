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

/** Notice is a message for the main thread. */
export interface Notice {
  name?: string;
  warning?: string;
  /** The reason why the worker gets no companion. */
  absence?: string;
  /** The reason why restarts are delayed. */
  failure?: string;
}

/**
 * supervise keeps the companion running, and passes the lines from the port on to it. It closes the port when the last
 * process has ended.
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
      own.stdin?.on('error', () => {}).write(`${JSON.stringify(firstLine)}\n`);
    },

    receive(line: string): void {
      try {
        const { name, resume, warning } = JSON.parse(line);
        if (resume) firstLine.resume = resume;
        port.postMessage({ name, warning } satisfies Notice);
      } catch {
        // Another program can print anything.
      }
    },

    handleEnd(reason: string, wasKilled: boolean): void {
      child = undefined;
      if (firstLine.stop || !firstLine.resume) {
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
    Object.assign(firstLine, line);
    child?.stdin?.write(`${JSON.stringify(line)}\n`);
    if (!line.stop) return;
    clearTimeout(restart);
    if (child) setTimeout(() => child?.kill('SIGKILL'), stopMs);
    else port.close();
  });
  steps.start();
}
