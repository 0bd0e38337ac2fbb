// A real outlog process for tests.
import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { packagedBinary } from './binary.js'
import type { Event } from './event.js'
import { Queue, type Handler } from './worker.js'

/** The part of a better-sqlite3 Database that the helper uses. */
interface Database {
  exec(sql: string): unknown
  prepare(sql: string): { get(): unknown }
  close(): unknown
}

export interface Outbox<DB> {
  /** The path of the temporary SQLite file, for the code under test. */
  database: string
  /** An open connection to that file. */
  db: DB
  /**
   * Passes each committed event that is not delivered yet to handler, and returns these events.
   * Events that handler itself emits are included. If handler throws, the event is retried at once;
   * after attempts (3) failures of one event, deliver rejects with the error. timeout (30) is how many
   * seconds it waits for each event, without the time that handler takes.
   */
  deliver<Payload = unknown>(handler?: Handler<Payload>, options?: { attempts?: number; timeout?: number }): Promise<Event<Payload>[]>
}

/**
 * Starts outlog on a temporary database, with one pull target whose retries are immediate. Both are
 * removed when the test t ends. open connects to the file, and may run your migrations; the table
 * outbox is created if it is still missing.
 */
export async function startOutbox<DB extends Database>(t: { after(cleanup: () => unknown): void }, open: (path: string) => DB): Promise<Outbox<DB>> {
  const binary = packagedBinary() ?? 'outlog'
  // outlog's own variables could point the test at a real installation.
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('OUTLOG_')))
  const cwd = mkdtempSync(join(tmpdir(), 'outlog-test-'))
  const cleanups: (() => unknown)[] = [() => rmSync(cwd, { recursive: true })]
  t.after(async () => {
    for (const cleanup of cleanups) await cleanup()
  })

  const database = join(cwd, 'app.db')
  const db = open(database)
  cleanups.unshift(() => db.close())
  db.exec('PRAGMA journal_mode = wal')
  if (!db.prepare("SELECT 1 FROM sqlite_master WHERE name = 'outbox'").get()) {
    db.exec(execFileSync(binary, ['init', 'app.db'], { cwd, env, encoding: 'utf8' }))
  }
  // The rows stay, because deliver counts them. JSON is valid YAML.
  const settings = { database: 'app.db', remove_rows: false, deliver: { test: { pull: true, backoff: '1ms', attempts: 1000 } } }
  writeFileSync(join(cwd, 'outlog.yaml'), JSON.stringify(settings))
  const child = spawn(binary, ['run', '--http', '127.0.0.1:0', '--from', 'beginning', '--log-level', 'error'], { cwd, env, stdio: ['ignore', 'pipe', 'inherit'] })
  const exited = once(child, 'exit')
  cleanups.unshift(() => child.kill('SIGKILL') && exited)
  const [ready] = (await Promise.race([once(createInterface(child.stdout), 'line'), exited])) as unknown[]
  if (typeof ready !== 'string') throw new Error('outlog did not start; its standard error has the reason')
  const queue = new Queue('test', { url: 'http://' + (JSON.parse(ready) as { http: string }).http })

  let delivered = 0
  const missing = () => Number((db.prepare('SELECT count(*) AS n FROM outbox').get() as { n: number | bigint }).n) - delivered
  async function deliver<Payload>(handler: Handler<Payload> = () => {}, { attempts = 3, timeout = 30 } = {}) {
    const events: Event<Payload>[] = []
    const failures = new Map<string, number>()
    for (let deadline = performance.now() + timeout * 1000; missing() !== 0; ) {
      if (missing() < 0) throw new Error('rows were deleted from the table outbox; start a new outbox after clearing the database')
      if (performance.now() > deadline) {
        const status = spawnSync(binary, ['status'], { cwd, env, encoding: 'utf8' }).stdout
        throw new Error(`${missing()} of the committed events did not arrive within ${timeout} s:\n${status}`)
      }
      const leased = await queue.lease<Payload>(1)
      if (!leased) continue
      const failure = await queue.handle(leased, handler)
      if (failure) {
        const count = (failures.get(leased.event.event_id) ?? 0) + 1
        failures.set(leased.event.event_id, count)
        if (count >= attempts) throw failure.error
      } else {
        events.push(leased.event)
        delivered++
      }
      deadline = performance.now() + timeout * 1000
    }
    return events
  }
  return { database, db, deliver }
}
