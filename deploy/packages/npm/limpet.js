#!/usr/bin/env node
// Starts the program that was installed with this package.
'use strict';

const { spawn } = require('node:child_process');
const { constants } = require('node:os');
const { findProgram } = require('../../../sdk/typescript/dist/base/program.js');

let program;
try {
  program = findProgram();
} catch (error) {
  console.error(`limpet: ${error.message}`);
  process.exit(1);
}

// The program shows this name in the commands that it suggests.
const child = spawn(program, process.argv.slice(2), { stdio: 'inherit', argv0: 'npx limpet' });

// A signal to the process group reaches the program twice, and the program ignores the copy. But on Windows,
// child.kill ends the program at once, so don't forward the Ctrl-C that a terminal has sent to it too.
const terminal = [0, 1, 2].some((fd) => require('node:tty').isatty(fd));
process.on('SIGINT', () => terminal || child.kill('SIGINT'));
for (const signal of ['SIGTERM', 'SIGHUP']) {
  process.on(signal, () => child.kill(signal));
}

child.on('error', (error) => {
  console.error(`limpet: could not start ${program}: ${error.message}`);
  process.exit(1);
});
child.on('exit', (code, signal) => process.exit(signal ? 128 + constants.signals[signal] : code));
