// Promises about workers that are paused, frozen or killed. Each test affects one of two workers. The runs on the other
// worker must continue.
import type { Line } from '../../sdk/typescript/src/evidence.js';
import { message, sleep, until } from '../../sdk/typescript/src/wait.js';
import type { Testbed } from './testbed.js';
import type { Where } from './workflows.js';

const waits = 'hard-waits-until-worker-returns';
const moves = 'soft-moves-when-worker-is-lost';
const refused = 'hard-schedule-timeout-gives-reason';
const apartMs = 3_000;

type Started = { run: string; output: Promise<Record<string, Where>> };
type Victim = { name: string; id: string; runs: Started[] };

export class WorkerFaults {
  #next = 1;

  constructor(private readonly testbed: Testbed) {}

  startWorker(): void {
    const number = this.#next++;
    this.testbed.startWorker(`faulty-${number}`, 60, 'faulty', 1 + (number % 3));
  }

  async round(runs: number): Promise<void> {
    for (const step of [() => this.#hold(runs, 'pause'), () => this.#hold(runs, 'freeze'), () => this.#kill(runs)]) {
      try {
        await step();
      } catch (err) {
        for (const id of [waits, moves, refused] as const) this.testbed.results.miss(id, message(err));
      }
    }
  }

  async #start(workflow: 'hold' | 'move' | 'strand', runs: number): Promise<Started[]> {
    const one = () => this.testbed.trigger(() => this.testbed.workflows.faulty[workflow].runNoWait({}));
    return Promise.all(Array.from({ length: runs }, one));
  }

  /** Waits until all runs have started, and returns the worker that executes most of them. */
  async #victim(runs: Started[]): Promise<Victim> {
    const ids = new Set(runs.map((r) => r.run));
    const firsts = await until('all runs to begin', 15_000, () => {
      const lines = this.testbed.lines().filter((l) => l.event === 'begin' && ids.has(l.run) && l.task === 'first');
      return new Set(lines.map((l) => l.run)).size === ids.size && lines;
    }, 50);
    const by = new Map<string, Line[]>();
    for (const line of firsts) by.set(line.name, [...(by.get(line.name) ?? []), line]);
    const [name, lines] = [...by].sort(([, a], [, b]) => b.length - a.length)[0]!;
    const own = new Set(lines.map((l) => l.run));
    return { name, id: lines[0]!.worker, runs: runs.filter((r) => own.has(r.run)) };
  }

  /** Pauses or freezes a worker for some seconds, while it executes the first task of each run. */
  async #hold(runs: number, how: 'pause' | 'freeze', tries = 4): Promise<void> {
    const { testbed } = this;
    const started = await this.#start('hold', runs);
    const victim = await this.#victim(started);
    let back: number;
    let why = '';
    const from = Date.now();
    if (how === 'pause') {
      await testbed.pause(victim.id, true);
      // On a busy machine or during an election, the pause can come too late to test anything.
      if (tries > 1 && victim.runs.some((r) => this.#ended(r.run, 'first'))) {
        await testbed.pause(victim.id, false);
        return this.#hold(runs, how, tries - 1);
      }
      try {
        await until('the first tasks to end', 15_000, () => victim.runs.every((r) => this.#ended(r.run, 'first')));
        await sleep(apartMs);
        const { run, tasks } = await testbed.show(victim.runs[0]!.run);
        const second = tasks.find((t) => t.name === 'second');
        why = `run ${run.status}, task ${second?.status}: ${second?.why ?? ''}`;
      } finally {
        back = Date.now();
        await testbed.pause(victim.id, false);
      }
    } else {
      testbed.signalWorker(victim.name, 'SIGSTOP');
      await sleep(apartMs + 1_000);
      back = Date.now();
      testbed.signalWorker(victim.name, 'SIGCONT');
    }
    if (why !== '') testbed.results.note(waits, `while paused: ${why}`);
    await Promise.all(victim.runs.map((started) => this.#checkPaused(started, victim, how, from, back)));
  }

  #ended(run: string, task: string): boolean {
    return this.testbed.lines().some((l) => l.run === run && l.task === task && l.event === 'end');
  }

  async #checkPaused({ run, output }: Started, victim: Victim, how: string, from: number, back: number): Promise<void> {
    const { results } = this.testbed;
    const { answer, error } = await this.testbed.result(run, output);
    const lines = this.testbed.startLines(run);
    const elsewhere = lines.filter((l) => l.name !== victim.name || l.worker !== victim.id);
    const second = lines.find((l) => l.task === 'second');
    if (elsewhere.length > 0) {
      results.check(waits, false, `${how}: ${elsewhere[0]!.task} of run ${run} ran on ${elsewhere[0]!.name}, not on ${victim.name}`);
    } else if (answer === undefined) {
      results.check(waits, false, `${how}: run ${run}: ${error}`);
    } else if (second === undefined || second.at < from) {
      results.miss(waits, `${how}: run ${run} was over before`);
    } else {
      results.check(waits, second.at >= back, `${how}: run ${run} went on after ${second.at - from} ms, its worker was back after ${back - from} ms`);
    }
    results.note(waits, how === 'pause' ? 'by pause' : 'by freeze');
  }

  /** Kills a worker. SOFT runs must continue on another worker. HARD runs must wait until they fail with a reason. */
  async #kill(runs: number): Promise<void> {
    const { testbed } = this;
    const [moving, stranded] = await Promise.all([this.#start('move', runs), this.#start('strand', runs)]);
    const all = await this.#victim([...moving, ...stranded]);
    const at = Date.now();
    await testbed.killWorker(all.name);
    const own = new Set(all.runs.map((r) => r.run));
    const mine = (list: Started[]) => list.filter((r) => own.has(r.run));
    await Promise.all([
      ...mine(moving).map((started) => this.#checkMoved(started, all, at)),
      ...mine(stranded).map((started) => this.#checkStranded(started, all, at)),
    ]);
    this.startWorker();
    await testbed.ready();
  }

  async #checkMoved({ run, output }: Started, victim: Victim, at: number): Promise<void> {
    const { results } = this.testbed;
    const { answer, error } = await this.testbed.result(run, output);
    const after = this.testbed.startLines(run).filter((l) => l.at > at);
    const places = new Set(after.map((l) => l.name));
    if (answer !== undefined && after.length === 0) return results.miss(moves, `run ${run} was over before`);
    const ok = answer !== undefined && places.size === 1 && !places.has(victim.name);
    results.check(moves, ok, `run ${run}: ${error || `after the kill of ${victim.name} it ran on ${[...places].join(', ')}`}`);
  }

  async #checkStranded({ run, output }: Started, victim: Victim, at: number): Promise<void> {
    const { results } = this.testbed;
    const { answer, error } = await this.testbed.result(run, output);
    const elsewhere = this.testbed.startLines(run).filter((l) => l.name !== victim.name);
    const seconds = ((Date.now() - at) / 1000).toFixed(0);
    if (answer !== undefined) {
      if (elsewhere.length === 0) return results.miss(refused, `run ${run} was over before`);
      return results.check(refused, false, `run ${run} ran on ${elsewhere[0]!.name}, not on ${victim.name}`);
    }
    const ok = /schedul/i.test(error) && /worker/i.test(error) && elsewhere.length === 0;
    results.check(refused, ok, `run ${run} after ${seconds} s: ${error}`);
    if (ok) results.note(refused, error);
  }
}
