// Usage: node --import tsx main.ts, with the variables CONFORMANCE_MODE (calm or kills) and LIMPET_BIN. Prints one row
// for each promise, with the columns ROW, SDK, mode, promise, verdict and note.
import { fileURLToPath } from 'node:url';

import { installExitHandlers } from '../../sdk/typescript/src/processes.js';
import { message } from '../../sdk/typescript/src/wait.js';
import { featureRound } from './features.js';
import { NodeKiller } from './killer.js';
import { Results } from './results.js';
import { Testbed } from './testbed.js';
import { refusalRound, stickyRound } from './sticky.js';
import { WorkerFaults } from './workerfaults.js';

const killMs = 40_000;
const mode = process.env.CONFORMANCE_MODE ?? 'calm';
if (mode !== 'calm' && mode !== 'kills') {
  console.error(`CONFORMANCE_MODE ${JSON.stringify(mode)} must be calm or kills`);
  process.exit(2);
}
const top = fileURLToPath(new URL('../../../', import.meta.url));
const binary = process.env.LIMPET_BIN ?? `${top}bin/limpet`;
const calm = mode === 'calm';
const results = new Results(calm);
const killer = new NodeKiller();

async function play(testbed: Testbed, faults: WorkerFaults): Promise<void> {
  testbed.startWorker('main-1', 120, 'main', 1);
  testbed.startWorker('main-2', 120, 'main', 2);
  testbed.startWorker('one-slot-1', 1, 'oneSlot', 3);
  testbed.startWorker('one-slot-2', 1, 'oneSlot', 1);
  faults.startWorker();
  faults.startWorker();
  await testbed.ready();
  if (calm) {
    await Promise.all([stickyRound(testbed, 10, 3, 20), refusalRound(testbed, 5), faults.round(16), featureRound(testbed)]);
    return;
  }
  killer.begin(testbed);
  const until = Date.now() + killMs;
  const again = async (round: () => Promise<void>) => {
    do await round();
    while (Date.now() < until);
  };
  await Promise.all([
    again(() => stickyRound(testbed, 6, 1, 6)),
    again(() => refusalRound(testbed, 3)),
    again(() => faults.round(8)),
    again(() => featureRound(testbed)),
  ]);
  await killer.stop();
}

installExitHandlers();
const testbed = await Testbed.open(binary, `${top}.cache/conformance/typescript/${mode}`, results, 90);
let trouble = '';
try {
  await play(testbed, new WorkerFaults(testbed));
  const lost = testbed.lost();
  if (lost.length > 0) trouble = `${lost.join(', ')} ended`;
} catch (err) {
  trouble = message(err);
} finally {
  await testbed.close();
}
const retried = results.retried > 0 ? `${results.retried} client calls repeated in all` : '';
const more = [killer.note, retried, killer.fault, trouble].filter((part) => part !== '').join('; ');
for (const row of results.rows(mode, more)) console.log(row);
process.exit(trouble === '' && killer.fault === '' ? 0 : 1);
