// Runs with Node 22 in the Prisma project of docs/tutorials/prisma.md.
import assert from 'node:assert/strict'
import { DatabaseSync } from 'node:sqlite'
import { test } from 'node:test'
import { emit, once } from 'outlog'
import { startOutbox } from 'outlog/testing'

for (const version of ['22.16', '22.5']) {
  test(`rows commit and roll back with node:sqlite of Node ${version}`, async (t) => {
    const outbox = await startOutbox(t, (path) => new DatabaseSync(path, { timeout: 5000 }))
    const { db } = outbox
    // The older version has no isTransaction.
    const connection = version === '22.16' ? db : { open() {}, exec: (sql) => db.exec(sql), prepare: (sql) => db.prepare(sql) }
    assert.throws(() => emit(connection, 'order', 1, 'Outside', {}), /there is no transaction.*BEGIN IMMEDIATE/)
    for (const end of ['ROLLBACK', 'COMMIT']) {
      db.exec('BEGIN IMMEDIATE')
      emit(connection, 'order', 1, end, {})
      assert.deepEqual([1, 2].map(() => once(connection, { event_id: 'a' })), [true, false])
      db.exec(end)
    }
    assert.deepEqual((await outbox.deliver()).map((event) => event.type), ['COMMIT'])
  })
}
