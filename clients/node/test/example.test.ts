import assert from 'node:assert/strict'
import { test } from 'node:test'
import Database from 'better-sqlite3'
import { emit } from 'outlog'
import { startOutbox } from 'outlog/testing'

test('an order is shipped after a failure', async (t) => {
  const outbox = await startOutbox(t, (path) => new Database(path))
  outbox.db.transaction(() => emit(outbox.db, 'order', 42, 'OrderPlaced', { qty: 2 }))() // in your test: call your application
  let calls = 0
  const [event] = await outbox.deliver(() => {
    if (++calls === 1) throw new Error('the carrier is down')
  })
  assert.deepEqual([event?.type, event?.payload, calls], ['OrderPlaced', { qty: 2 }, 2])
})
