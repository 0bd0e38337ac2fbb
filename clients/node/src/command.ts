#!/usr/bin/env node
// The outlog command of the npm package: it runs the binary, and passes on signals and the exit status.
import { spawn } from 'node:child_process'
import { constants } from 'node:os'
import { packagedBinary, platformPackage } from './binary.cjs'

const binary = packagedBinary()
if (binary === undefined) {
  console.error(`outlog: the binary is missing; install the release's file ${platformPackage}-VERSION.tgz with npm`)
  process.exit(1)
}
// SIGKILL cannot be passed on, so outlog stops by itself when this process is gone.
const env = { ...process.env, OUTLOG_WRAPPER_PID: String(process.pid) }
const child = spawn(binary, process.argv.slice(2), { stdio: 'inherit', env })
process.on('SIGTERM', () => child.kill('SIGTERM'))
process.on('SIGHUP', () => child.kill('SIGHUP'))
// A terminal sends Ctrl-C to the child too, and a second SIGINT would cut its clean stop short.
process.on('SIGINT', () => process.stdin.isTTY || child.kill('SIGINT'))
child.on('exit', (status, signal) => process.exit(status ?? 128 + (signal ? constants.signals[signal] : 0)))
