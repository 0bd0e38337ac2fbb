// A worker and the test helper stop a handler at the timeout of its target.
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import Database from 'better-sqlite3'
import { emit, type Event, work } from 'outlog'
import { startOutbox } from 'outlog/testing'
import { Service } from './service.js'

const limited = 'deliver: { jobs: { pull: true, timeout: 1s, backoff: 1ms } }\n'
const minute = 60_000

test('the signal of an event aborts at the timeout', async (t) => {
  const service = await new Service(t, limited).start()
  service.emit('hangs')
  const stop = new AbortController()
  const events: Event[] = []

  await work('jobs', async (event) => {
    events.push(event)
    if (event.attempt === 1) await sleep(minute, undefined, { signal: event.signal })
    stop.abort()
  }, { url: service.url, signal: stop.signal })

  assert.deepEqual(events.map((event) => [event.attempt, event.signal?.aborted]), [[1, true], [2, false]])
  assert.doesNotMatch(JSON.stringify(events), /signal|timeout/)
  assert.match(service.command('explain', 'order/1'), /timed out after 1s.*TimeoutError: the handler did not finish/s)
})

test('a handler that ignores the signal is given up', async (t) => {
  const service = await new Service(t, limited).start()
  service.emit('hangs')
  const stop = new AbortController()

  await work('jobs', (event) => (event.attempt === 1 ? new Promise(() => {}) : stop.abort()), { url: service.url, signal: stop.signal })

  assert.match(service.command('explain', 'order/1', '--json'), /timeout of 1 s, and may still be running/)
})

test('the test helper applies the timeout', async (t) => {
  const outbox = await startOutbox(t, (path) => new Database(path))
  const config = outbox.database + '.yaml'
  writeFileSync(config, limited)
  outbox.db.transaction(() => emit(outbox.db, 'order', 1, 'OrderPlaced', {}))()

  const delivery = outbox.deliver((event) => sleep(minute, undefined, { signal: event.signal }), { config, target: 'jobs', attempts: 1 })

  await assert.rejects(delivery, /TimeoutError: .* timeout of 1 s/)
})
