import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtemp, readFile, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { searchProgram } from '../base/program.js';
import { parseDevFile } from '../base/settings.js';
import { messageOf } from '../errors.js';
import { reservePorts } from './ports.js';

/** DevProcess is a `limpet dev` that has printed "Ready". */
export interface DevProcess {
  readonly program: string;
  readonly dataDir: string;
  readonly basePort: number;
  /** The variables in the file `env` of the data directory. */
  readonly env: Record<string, string>;
  /** Stops the nodes, and deletes the data directory. */
  stop(): Promise<void>;
}

export const startTimeoutMs = 60_000;

/** startDevProcess starts `limpet dev` on free ports, with a temporary directory. It ends with this process at the latest. */
export async function startDevProcess(flags: string[], program = searchProgram()): Promise<DevProcess> {
  const { basePort, reservation } = await reservePorts();
  const dataDir = await mkdtemp(join(tmpdir(), 'limpet-test-'));
  const args = ['dev', '--base-port', String(basePort), '--data-dir', dataDir, ...flags];
  // With its own directory for settings, the cluster doesn't use or create the key of the user's development clusters.
  const env = { ...process.env, HOME: dataDir, XDG_CONFIG_HOME: dataDir };
  const child = spawn(program, args, { stdio: ['ignore', 'pipe', 'pipe'], env });
  const closed = once(child, 'close').catch(() => {});
  // Test runners kill a test that takes too long. Its end closes the input of the watchdog, which then stops the nodes.
  const script = `process.stdin.resume().on('close', () => process.kill(${child.pid}))`;
  const watchdog = spawn(process.execPath, ['--eval', script], { stdio: ['pipe', 'ignore', 'ignore'], env: {} });
  const watchdogClosed = once(watchdog, 'close').catch(() => {});
  child.on('close', () => watchdog.kill());
  const stop = async () => {
    child.kill();
    await watchdogClosed;
    await closed;
    reservation.close();
    await rm(dataDir, { recursive: true, force: true });
  };
  try {
    await waitForReadyLine(child);
    return { program, dataDir, basePort, env: parseDevFile(await readFile(join(dataDir, 'env'), 'utf8')), stop };
  } catch (error) {
    await stop();
    throw new Error(`can't start ${program} dev: ${messageOf(error)}`, { cause: error });
  }
}

function waitForReadyLine(child: ChildProcess): Promise<void> {
  return new Promise((resolve, reject) => {
    let output = '';
    const read = (data: Buffer) => {
      output = (output + data).slice(-10_000);
      if (/^Ready\b/m.test(output)) resolve();
    };
    child.stdout?.on('data', read);
    child.stderr?.on('data', read);
    child.on('error', reject);
    child.on('close', () => reject(new Error(`it has exited:\n${output}`)));
    setTimeout(() => reject(new Error(`it is not ready in time:\n${output}`)), startTimeoutMs).unref();
  });
}
