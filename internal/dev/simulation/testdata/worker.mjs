// A worker for TestWorkerLives: node worker.mjs TARGET. Each payload says what its job does.
import { appendFileSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'

const { Outage, RateLimited, RetryAfter, work } = await import(process.env.OUTLOG_TEST_NODE_MODULES + '/outlog/dist/index.js')
const stepMilliseconds = 20
const errors = { fail: new Error(), later: new RetryAfter(0.05), limit: new RateLimited(), outage: new Outage() }

async function job({ payload, signal }) {
  for (let step = 0; step < payload.steps; step++) {
    if (signal.aborted) return
    appendFileSync(payload.trace, '.')
    await sleep(stepMilliseconds)
  }

  if (errors[payload.outcome]) throw errors[payload.outcome]
  writeFileSync(payload.trace + '.done', '')
}

await work(process.argv[2], job, { lease: 2, grace: 0.1, concurrency: 3 })
