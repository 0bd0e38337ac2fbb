// Runs in the Prisma project of examples/tutorials/prisma.md.
import assert from 'node:assert/strict'
import { DatabaseSync } from 'node:sqlite'
import { test } from 'node:test'
import { emit, once } from 'outlog'
import { startOutbox } from 'outlog/testing'

test('rows commit and roll back with node:sqlite', async (t) => {
  const outbox = await startOutbox(t, (path) => new DatabaseSync(path, { timeout: 5000 }))
  const { db } = outbox
  assert.throws(() => emit(db, 'order', 1, 'Outside', {}), /there is no transaction.*BEGIN IMMEDIATE/)
  for (const end of ['ROLLBACK', 'COMMIT']) {
    db.exec('BEGIN IMMEDIATE')
    emit(db, 'order', 1, end, {})
    assert.deepEqual([1, 2].map(() => once(db, { event_id: 'a' })), [true, false])
    db.exec(end)
  }
  assert.deepEqual((await outbox.deliver()).map((event) => event.type), ['COMMIT'])
})
