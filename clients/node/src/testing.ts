// Helpers for tests: a real outlog for the test's database, and signed requests for a route.
import { execFile } from 'node:child_process'
import { randomInt, randomUUID } from 'node:crypto'
import { existsSync, mkdtempSync, realpathSync, rmSync } from 'node:fs'
import type { RequestListener } from 'node:http'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { packagedBinary } from './binary.cjs'
import { payloadText, written } from './database.js'
import type { Event } from './event.js'
import { withRoute, type App, type FetchHandler } from './route.js'
import { eventsOf, keyOf, signatureOf } from './webhook.js'
import { outcomeOf, type Handler } from './worker.js'

/** The part of a database of better-sqlite3 or node:sqlite that the helper uses. */
interface Database {
  exec(sql: string): unknown
  prepare(sql: string): { get(): unknown }
  close(): unknown
}

/** The context of a test in node:test or in Vitest. */
type TestContext = { after(cleanup: () => unknown): void } | { onTestFinished(cleanup: () => void): void }

/** A signed webhook request. verify accepts it as it is. */
export interface SignedRequest {
  /** The path and the query. */
  path: string
  /** The target's method. sign leaves it out. */
  method?: string
  headers: Record<string, string>
  body: string
}

interface RunOptions {
  /** The project's configuration. The default is outlog.yaml in the working directory. */
  config?: string
  /** How many seconds outlog or the route may take. The default is 30. */
  timeout?: number
  /** Delayed events that are due within so many seconds are sent too. */
  ahead?: number
}

interface TableOptions {
  /** If the helper creates the table outbox, it adds the column headers, which delayed events need. */
  headers?: boolean
}

export interface Outbox<DB> {
  /** The path of the SQLite file, for the code under test. */
  database: string
  /** The connection that open has returned. */
  db: DB
  /**
   * Passes each committed event that is not delivered yet to handler, and returns these events.
   * With target, only the events that this target selects are passed. Events that handler itself
   * emits are included. If handler throws, the event is retried at once; after attempts (3) calls
   * for one event, or after a PermanentError, deliver rejects with the error.
   */
  deliver<Payload = unknown>(handler?: Handler<Payload>, options?: RunOptions & { target?: string; attempts?: number }): Promise<Event<Payload>[]>
  /**
   * Sends the requests that a target makes for the new events to app, and returns them. app is a
   * listener of node:http, such as an Express application, or a server's address such as
   * http://127.0.0.1:3000. Without app, the requests are only returned. secret replaces the target's
   * secrets. It rejects after a response that the target does not accept, and the next call repeats that request.
   */
  send(target: string, app?: RequestListener | string, options?: RunOptions & { secret?: string }): Promise<SignedRequest[]>
  /** The same for a Fetch handler, such as a route of Next.js or SvelteKit, or an application of Hono. */
  send(target: string, app: FetchHandler | { fetch: FetchHandler }, options?: RunOptions & { secret?: string }): Promise<SignedRequest[]>
  /** Closes db, and removes the temporary files. A test's context does this by itself. */
  close(): void
}

/** Returns an event for a unit test, with a new event_id. fields sets any of its other fields. */
export function makeEvent<Payload>(type: string, payload: Payload, fields: Partial<Event<Payload>> = {}): Event<Payload> {
  const event_id = '0' + Array.from({ length: 25 }, () => '0123456789ABCDEFGHJKMNPQRSTVWXYZ'[randomInt(32)]).join('')
  const usual = { aggregate_type: 'test', aggregate_id: '1', aggregate_version: 1, position: 1, schema_version: 1, content_type: 'application/json', attempt: 1 }
  return { event_id, type, ...usual, created_at: new Date().toISOString(), headers: {}, payload: JSON.parse(payloadText(payload)) as Payload, ...fields }
}

/** Returns the request that outlog would send for an event, a batch, or the text of a target's `body`. */
export function sign(content: Event | Event[] | string, secret: string): SignedRequest {
  const document = (event: Event) => ({ ...event, attempt: undefined })
  const body = typeof content === 'string' ? content : JSON.stringify(Array.isArray(content) ? content.map(document) : document(content))
  const id = (content as Partial<Event>).event_id ?? randomUUID()
  const timestamp = String(Math.floor(Date.now() / 1000))
  const signature = signatureOf(keyOf(secret), id, timestamp, body)
  return { path: '/', body, headers: { 'content-type': 'application/json', 'webhook-id': id, 'webhook-timestamp': timestamp, 'webhook-signature': signature } }
}

const databases: string[] = [] // of the helpers that are not closed yet

/**
 * Returns a helper that delivers the events of a test's database with a real outlog, which runs only
 * during a call.
 *
 * database is the path of the application's test database, which must have the table outbox. It may
 * also be a function that opens a temporary file, and may run your migrations; the table is then
 * created if it is still missing. With the test's context t, the helper is closed when the test ends.
 */
export function startOutbox<DB extends Database>(t: TestContext, open: (path: string) => DB, options?: TableOptions): Promise<Outbox<DB>>
export function startOutbox<DB extends Database>(open: (path: string) => DB, options?: TableOptions): Promise<Outbox<DB>>
export function startOutbox(t: TestContext, database: string): Promise<Outbox<undefined>>
export function startOutbox(database: string): Promise<Outbox<undefined>>
export async function startOutbox(...args: unknown[]): Promise<Outbox<Database | undefined>> {
  const hasOptions = args.length === 3 || (typeof args[0] === 'function' && typeof args[1] === 'object')
  const options = hasOptions ? (args.pop() as TableOptions | undefined) : undefined
  const source = args.pop() as string | ((path: string) => Database)
  const t = args.pop() as TestContext | undefined
  if (typeof source !== 'function' && (typeof source !== 'string' || !existsSync(source))) {
    throw new TypeError(`outlog is another process, so it needs the path of an existing database file; there is no file ${JSON.stringify(source)}`)
  }
  const helper = new Helper(source)
  try {
    if (t && 'after' in t) t.after(helper.close)
    else t?.onTestFinished(helper.close)
    await helper.open(source, options)
  } catch (error) {
    helper.close()
    throw error
  }
  return helper
}

/** Its methods are bound, so that a test can destructure them. */
class Helper implements Outbox<Database | undefined> {
  readonly #directory = mkdtempSync(join(tmpdir(), 'outlog-test-'))
  /** The data directory and what waits for a handler, by the arguments of a call. Calls with other arguments begin with the first event. */
  readonly #runs = new Map<string, { log: string; waiting: unknown[]; busy?: boolean }>()
  readonly #written = new Set<string>()
  readonly #watch = (file: unknown) => this.#written.add(file as string)
  #rows = 0
  #closed = false
  readonly database: string
  db: Database | undefined

  constructor(source: unknown) {
    this.database = typeof source === 'string' ? resolve(source) : join(this.#directory, 'app.db')
    databases.push(this.database)
    written.subscribe(this.#watch)
  }

  async open(source: string | ((path: string) => Database), { headers }: TableOptions = {}): Promise<void> {
    if (typeof source === 'string') return
    const db = (this.db = source(this.database))
    db.exec('PRAGMA journal_mode = wal')
    if (!db.prepare("SELECT 1 FROM sqlite_master WHERE name = 'outbox'").get()) db.exec(await outlog(headers ? ['init', '--headers'] : ['init']))
    if (!existsSync(this.database)) throw new TypeError("outlog cannot see the application's rows: open must connect to the path that it is given")
  }

  deliver: Outbox<unknown>['deliver'] = async <Payload>(handler: Handler<Payload> = () => {}, { target = '', attempts = 3, ...options } = {}) => {
    if (typeof handler !== 'function') throw new TypeError('the handler is no function; without one, write deliver(undefined, options)')
    return this.#drain(['deliver', target], { ...options, unsent: true }, (request) => eventsOf<Payload>(request.body, `the target ${target} has a \`body\`, so it sends no events; test it with send`), async (event) => {
      for (let calls = 1, attempt = 1; ; calls++) {
        try {
          await handler({ ...event, attempt })
          return
        } catch (error) {
          const { dead, after } = outcomeOf(error)
          if (dead || calls >= attempts) throw error
          if (!after) attempt++
        }
      }
    })
  }

  send = async (target: string, app?: App, { secret = '', ...options }: RunOptions & { secret?: string } = {}): Promise<SignedRequest[]> => {
    const { config = 'outlog.yaml', timeout = 30 } = options
    const drain = (handle: (request: SignedRequest, judged: boolean) => Promise<void>) =>
      this.#drain(['send', target, secret], { ...options, unsent: app === undefined }, (request) => [request], handle)
    if (app === undefined) return drain(async () => {})
    return withRoute(app, (call) =>
      drain(async ({ path, method, headers, body }, judged) => {
        const response = await call(path, { method, headers, body, signal: AbortSignal.timeout(Math.ceil(timeout * 1000)) })
        const answer = Buffer.from(await response.arrayBuffer())
        let refusal = response.ok ? '' : `answered with ${response.status}`
        if (judged) {
          const document = { method, status: response.status, headers: Object.fromEntries(response.headers), body: answer.toString('base64') }
          refusal = await outlog(['test-response', `--file=${config}`, '--', target], timeout, secret, JSON.stringify(document))
        }
        const hint = response.status === 401 && !secret ? "; if the target has no `secrets`, pass the route's secret as secret" : ''
        if (refusal) throw new Error(`${method} ${path} was ${refusal}${hint}\n${answer.toString().slice(0, 1000)}`)
      }),
    )
  }

  close = (): void => {
    if (this.#closed) return
    this.#closed = true
    written.unsubscribe(this.#watch)
    databases.splice(databases.indexOf(this.database), 1)
    this.db?.close()
    rmSync(this.#directory, { recursive: true, force: true, maxRetries: 3 })
  }

  /** Handles the items of a target's requests until there are no new ones. An item stays waiting if handle throws. */
  async #drain<T>(
    [method, target, secret]: [string, string, string?],
    { config = 'outlog.yaml', timeout = 30, ahead = 0, unsent }: RunOptions & { unsent: boolean },
    split: (request: SignedRequest) => T[],
    handle: (item: T, judged: boolean) => Promise<void>,
  ): Promise<T[]> {
    if (typeof ahead !== 'number' || !(ahead >= 0)) throw new TypeError('invalid ahead; pass a number of seconds')
    const key = JSON.stringify([method, target, secret, config])
    const run = this.#runs.get(key) ?? { log: join(this.#directory, `log-${this.#runs.size}`), waiting: [] }
    this.#runs.set(key, run)
    const [waiting, done, files] = [run.waiting as T[], [] as T[], [...this.#written]]
    this.#written.clear()
    for (;;) {
      if (run.busy) throw new Error('another call with the same arguments is still running; await it first')
      run.busy = true
      const args = ['test-requests', `--file=${config}`, `--log=${run.log}`, `--db=${this.database}`, `--ahead=${ahead}`, `--unsent=${unsent}`, '--', target]
      ahead = 0 // or a handler that schedules its next event would never end
      const output = await outlog(args, timeout, secret).finally(() => (run.busy = false))
      const { requests, undelivered, judged = false } = JSON.parse(output) as { requests: SignedRequest[]; undelivered: string; judged?: boolean }
      for (const request of requests) waiting.push(...split({ ...request, body: Buffer.from(request.body, 'base64').toString() }))
      this.#checkRows()
      if (waiting.length === 0 && undelivered) throw new Error(undelivered)
      if (waiting.length === 0) break
      for (; waiting.length > 0; done.push(waiting.shift()!)) await handle(waiting[0]!, judged)
    }
    const unseen = files.find((file) => !databases.some((database) => isSameFile(file, database)))
    if (done.length === 0 && unseen !== undefined) {
      throw new Error(`outlog cannot see the application's rows: emit wrote to ${unseen || 'a database in memory'}, not to ${this.database}; pass the application's file to startOutbox`)
    }
    return done
  }

  /** Throws if rows have vanished, because some of them may have gone before outlog read them. */
  #checkRows(): void {
    const rows = Number((this.db?.prepare('SELECT count(*) AS n FROM outbox').get() as { n: number | bigint } | undefined)?.n ?? 0)
    if (rows < this.#rows) throw new Error('rows were deleted from the table outbox; start a new outbox after clearing the database')
    this.#rows = rows
  }
}

function isSameFile(a: string, b: string): boolean {
  return existsSync(a) && existsSync(b) && realpathSync.native(a) === realpathSync.native(b)
}

/** Runs a command of outlog, and returns its output. */
function outlog(args: string[], timeout = 30, secret = '', stdin = ''): Promise<string> {
  // outlog's own variables could point the test at a real installation.
  const env = { ...Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('OUTLOG_'))), OUTLOG_TEST_SECRET: secret }
  // The start of a process can take long on a busy machine, so it does not count against the timeout.
  const options = { env, timeout: Math.ceil((timeout + 30) * 1000), maxBuffer: Infinity }
  return new Promise((resolve, reject) => {
    const child = execFile(packagedBinary() ?? 'outlog', args, options, (error, stdout, stderr) => (error ? reject(new Error(stderr.trim() || error.message)) : resolve(stdout)))
    child.stdin?.on('error', () => {}).end(stdin) // the callback reports a command that has ended early
  })
}
