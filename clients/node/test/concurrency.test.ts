// A worker with several slots.
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { DatabaseSync } from 'node:sqlite'
import { test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import { once, work } from 'outlog'
import { packageFolder, Service } from './service.js'

const jobs = 'deliver: { jobs: { pull: true, backoff: 1ms } }\n'
const numbersBelow = (count: number) => Array.from({ length: count }, (_, n) => n)
const runningCount = (service: Service) => service.command('deliveries', '--state', 'running', '--json').split('\n').length - 1

test('it holds only the events that it runs, and renews them', async (t) => {
  const service = await new Service(t, jobs).start()
  service.emitIndependent(10)
  const stop = new AbortController()
  const begun: number[] = []
  let held: Promise<number> | undefined

  await work<number>('jobs', async (event) => {
    assert.equal(event.attempt, 1)
    if (begun.push(event.payload) === 10) stop.abort()
    await (held ??= sleep(4000).then(() => runningCount(service))) // longer than the lease
  }, { url: service.url, lease: 3, concurrency: 3, signal: stop.signal })

  assert.equal(await held, 3)
  assert.deepEqual(begun.sort(), numbersBelow(10))
  assert.equal(runningCount(service), 0)
})

test('a result does not wait for the poll', async (t) => {
  const service = await new Service(t, jobs).start()
  service.emit('fails', 'second', 'third') // one aggregate, so the idle slots' poll waits for these results
  t.mock.method(console, 'error', () => {})
  const stop = new AbortController()
  const calls: unknown[] = []

  await work('jobs', async (event) => {
    await sleep(50)
    if (calls.push(event.payload) === 1) throw new Error('on purpose')
    if (event.payload === 'third') stop.abort()
  }, { url: service.url, concurrency: 4, signal: AbortSignal.any([stop.signal, AbortSignal.timeout(25_000)]) }) // A poll takes 30 s.

  assert.deepEqual(calls, ['fails', 'fails', 'second', 'third'])
})

test('a rollback spares the other jobs of a shared connection', async (t) => {
  const service = await new Service(t, jobs).start()
  service.emitIndependent(30)
  t.mock.method(console, 'error', () => {})
  const db = new DatabaseSync('shop.db')
  db.exec('PRAGMA journal_mode = wal; CREATE TABLE done (n)')
  const stop = new AbortController()
  let commits = 0

  await work<number>('jobs', (event) => {
    db.exec('BEGIN')
    if (once(db, event)) db.prepare('INSERT INTO done VALUES (?)').run(event.payload)
    if (event.payload % 3 === 0 && event.attempt === 1) throw new Error('without a rollback')
    db.exec('COMMIT')
    if (++commits === 30) stop.abort()
  }, { url: service.url, concurrency: 8, signal: stop.signal })

  assert.deepEqual(db.prepare('SELECT n FROM done ORDER BY n').all().map(({ n }) => n), numbersBelow(30))
  assert.doesNotMatch(service.command('explain', 'order/1', '--json'), /within a transaction/)
  db.close()
})

test('an invalid concurrency is refused', async () => {
  for (const concurrency of [0, 1001, 1.5, '2', null]) {
    await assert.rejects(work('jobs', () => {}, { concurrency: concurrency as number }), /from 1 to 1000/)
  }
})

test('cached statements keep no connection alive, and survive a reopening', () => {
  const script = `import { DatabaseSync } from 'node:sqlite'
    import { setTimeout as sleep } from 'node:timers/promises'
    import { once, transaction } from 'outlog'
    function use() {
      const db = new DatabaseSync(':memory:')
      for (let i = 0; i < 2; i++) {
        console.log(transaction(db, () => once(db, { event_id: 'a' })))
        db.close()
        db.open()
      }
      transaction(db, () => once(db, { event_id: 'a' }))
      return new WeakRef(db)
    }
    const db = use()
    for (let i = 0; i < 5; i++) await sleep(1).then(() => gc())
    console.log(db.deref())`

  const run = spawnSync(process.execPath, ['--expose-gc', '--input-type=module', '-e', script], { cwd: packageFolder, encoding: 'utf8' })

  assert.equal(run.stdout, 'true\ntrue\nundefined\n', run.stderr)
})
