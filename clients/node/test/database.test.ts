import assert from 'node:assert/strict'
import { test } from 'node:test'
import Database from 'better-sqlite3'
import { drizzle } from 'drizzle-orm/better-sqlite3'
import { emit, once, type Connection, type EmitOptions } from 'outlog'
import { startOutbox } from 'outlog/testing'
import { recordReports } from './service.js'

const open = (path: string) => new Database(path)

const libraries: Record<string, <T>(db: Database.Database, body: (connection: Connection) => T) => T> = {
  'better-sqlite3': (db, body) => db.transaction(() => body(db))(),
  Drizzle: (db, body) => drizzle(db).transaction((tx) => body(tx)),
}

for (const [library, transaction] of Object.entries(libraries)) {
  test(`rows commit and roll back with a transaction of ${library}`, async (t) => {
    const outbox = await startOutbox(t, open)
    const rollBack = (body: (connection: Connection) => void) =>
      assert.throws(() => transaction(outbox.db, (connection) => {
        body(connection)
        throw new Error('rolled back')
      }), /rolled back/)
    const payload = { text: "50% ? 'größer' 🎉" }
    rollBack((connection) => emit(connection, 'order', 1, 'RolledBack', {}))
    transaction(outbox.db, (connection) => emit(connection, 'order', 1n, 'OrderPlaced', payload))
    const events = await outbox.deliver()
    assert.deepEqual(events.map((e) => [e.aggregate_type, e.aggregate_id, e.type, e.payload]), [['order', '1', 'OrderPlaced', payload]])
    assert.deepEqual(await outbox.deliver(), [])

    const event = events[0]!
    rollBack((connection) => assert.ok(once(connection, event)))
    for (const first of [true, false]) {
      assert.deepEqual(transaction(outbox.db, (c) => [once(c, event), once(c, event, 'another handler')]), [first, first])
    }
    assert.throws(() => transaction(outbox.db, (c) => once(c, events as never)), /no event_id/)
  })
}

test('emit accepts only what outlog delivers, and only in a transaction', async (t) => {
  const outbox = await startOutbox(t, open)
  const largest: [string, string, string, string] = ['t'.repeat(128), 'é'.repeat(256), 'T'.repeat(128), 'x'.repeat(767 * 1024 - 2)]
  assert.throws(() => emit(outbox.db, ...largest), /there is no transaction/)
  assert.throws(() => emit(drizzle(outbox.db), ...largest), /there is no transaction/)
  assert.throws(() => emit({} as Connection, ...largest), /unsupported connection/)
  const invalid: [number, unknown][] = [...largest.map((value, i): [number, string] => [i, value + 'x']), [0, ''], [1, undefined], [2, 'a\nb'], [3, undefined]]
  invalid.push([1, NaN], [1, 2 ** 53], [3, Promise.resolve({})], [3, { total: NaN }], [3, { at: Date.now() * 1e6 }], [3, { tags: new Set(['a']) }])
  outbox.db.transaction(() => {
    for (const [i, value] of invalid) {
      assert.throws(() => emit(outbox.db, ...(Object.assign([...largest], { [i]: value }) as typeof largest)), /RangeError|TypeError/)
    }
    emit(outbox.db, ...largest)
  })()
  assert.deepEqual((await outbox.deliver()).map((e) => [e.aggregate_type, e.aggregate_id, e.type, e.payload]), [largest])
})

test('deliver rejects after a lasting failure, follows new events, and reports an invalid row', async (t) => {
  const outbox = await startOutbox(t, open)
  const add = outbox.db.transaction((type: string) => emit(outbox.db, 'order', 1, type, null))
  add('First')
  await assert.rejects(outbox.deliver(() => Promise.reject(new Error('always'))), /always/)
  const events = await outbox.deliver((event) => event.type === 'First' && add('Second'))
  assert.deepEqual(events.map((e) => e.type), ['First', 'Second'])
  outbox.db.exec("INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', '1', 'Broken', '{')")
  await assert.rejects(outbox.deliver(undefined, { timeout: 0.1 }), /1 of the committed events did not arrive/)
  outbox.db.exec('DELETE FROM outbox')
  await assert.rejects(outbox.deliver(), /rows were deleted/)
})

test('the timeout of deliver leaves out the handler', async (t) => {
  const outbox = await startOutbox(t, open)
  outbox.db.transaction(() => [1, 2].forEach((n) => emit(outbox.db, 'order', 1, 'OrderPlaced', n)))()
  const clock = performance.now.bind(performance)
  let hours = 0 // each call of the handler takes one
  t.mock.method(performance, 'now', () => clock() + hours * 3_600_000)
  assert.equal((await outbox.deliver(() => hours++)).length, 2)
})

test('emit encodes dates and bigints, and writes headers and a delay', async (t) => {
  const outbox = await startOutbox(t, open)
  const add = outbox.db.transaction((id: number, payload: unknown, options?: EmitOptions) => emit(outbox.db, 'order', id, 'OrderPlaced', payload, options))
  assert.throws(() => add(1, {}, { delay: 1 }), /add `headers TEXT`/)
  outbox.db.exec('ALTER TABLE outbox ADD COLUMN headers TEXT')
  const largest = { a: '<'.repeat(2729) + 'xx' }
  for (const headers of [{ a: largest.a + 'x' }, { a: 1 }, { '': 'a' }, { not_before: 'soon' }, new Headers({ a: 'b' })]) {
    assert.throws(() => add(1, {}, { headers } as never), /RangeError|TypeError/)
  }
  for (const delay of [367 * 86400, NaN, new Date()]) assert.throws(() => add(1, {}, { delay } as never), /invalid delay/)
  assert.throws(() => add(1, { at: new Date(NaN) }), /invalid Date/)
  add(1, [new Date(0), 2n ** 63n], { headers: largest })
  add(2, 'overdue', { delay: -1 })
  add(3, 'later', { delay: 366 * 86400 })
  assert.deepEqual((await outbox.deliver()).map((e) => [e.payload, e.headers?.a]), [[['1970-01-01T00:00:00.000Z', '9223372036854775808'], largest.a], ['overdue', undefined]])
})

test('notBefore holds an event until a fixed time', async (t) => {
  const outbox = await startOutbox(t, open)
  outbox.db.exec('ALTER TABLE outbox ADD COLUMN headers TEXT')
  const remind = outbox.db.transaction((options: EmitOptions) => emit(outbox.db, 'reminder', 1, 'Due', {}, options))
  const day = 86400 * 1000
  const tomorrow = new Date(Date.now() + day)

  for (const notBefore of ['2027-01-31T10:00', tomorrow.getTime(), null, new Date(NaN), new Date(Date.now() + 367 * day)]) {
    assert.throws(() => remind({ notBefore } as never), /invalid notBefore/)
  }
  assert.throws(() => remind({ notBefore: tomorrow, delay: 0 }), /pass only one/)
  remind({ notBefore: tomorrow })

  assert.deepEqual(await outbox.deliver(), [])
  const sent = await outbox.deliver(undefined, { ahead: 86400 })
  assert.deepEqual(sent.map((event) => event.headers?.not_before), [tomorrow.toISOString()])
})

test('emit accepts not_before, and warns once about an unknown option', async (t) => {
  const outbox = await startOutbox(t, open, { headers: true })
  const reports = recordReports(t)
  const options = { not_before: new Date(Date.now() + 86400 * 1000), priority: 1 }

  outbox.db.transaction(() => [1, 2].forEach((id) => emit(outbox.db, 'reminder', id, 'Due', {}, options)))()

  assert.deepEqual(await outbox.deliver(), [])
  assert.equal((await outbox.deliver(undefined, { ahead: 86400 })).length, 2)
  assert.match(reports.join('\n'), /^.*unknown option "priority".*$/)
})
