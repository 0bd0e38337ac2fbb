import { execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import type { ClientRequest } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import type { TestContext } from 'node:test'
import Database from 'better-sqlite3'
import { emit } from 'outlog'

/** The folder in which a program can import 'outlog'. */
export const packageFolder = process.cwd()

/** An `outlog run` with a configuration of the test's choice, which can be killed and restarted. */
export class Service {
  readonly #cwd = mkdtempSync(join(tmpdir(), 'outlog-test-'))
  readonly database = join(this.#cwd, 'app.db')
  readonly #db = new Database(this.database, { timeout: 120_000 })
  #address = '127.0.0.1:0'
  #child?: ChildProcess

  constructor(t: TestContext, settings: string) {
    this.#db.exec('PRAGMA journal_mode = wal;' + this.command('init', 'app.db'))
    writeFileSync(join(this.#cwd, 'outlog.yaml'), 'database: app.db\n' + settings)
    process.chdir(this.#cwd) // Workers find the token there.
    t.after(async () => {
      process.chdir(packageFolder)
      await this.kill()
      this.#db.close()
      rmSync(this.#cwd, { recursive: true })
    })
  }

  get url() {
    return 'http://' + this.#address
  }

  command(...args: string[]) {
    return execFileSync('outlog', args, { cwd: this.#cwd, encoding: 'utf8' })
  }

  async start() {
    const child = (this.#child = spawn('outlog', ['run', '--http', this.#address], { cwd: this.#cwd, stdio: ['ignore', 'pipe', 'inherit'] }))
    const [ready] = (await once(createInterface(child.stdout), 'line')) as [string]
    this.#address = (JSON.parse(ready) as { http: string }).http
    return this
  }

  async kill() {
    if (this.#child?.kill('SIGKILL')) await once(this.#child, 'exit')
  }

  emitJSON(payload: string) {
    this.#db.prepare(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', 1, 'OrderPlaced', ?)`).run(payload)
  }

  /** Emits the numbers below count, each for an aggregate of its own. */
  emitIndependent(count: number) {
    this.#db.transaction(() => {
      for (let n = 0; n < count; n++) emit(this.#db, 'order', n, 'OrderPlaced', n)
    }).immediate()
  }

  emit(...payloads: unknown[]) {
    this.#db.transaction(() => payloads.forEach((payload) => emit(this.#db, 'order', 1, 'OrderPlaced', payload))).immediate()
  }
}

/** Returns a list that collects the client's warnings and errors, except those about a failed attempt. */
export function recordReports(t: TestContext): string[] {
  const messages: string[] = []
  const record = (message: string) => {
    if (!message.includes('the handler failed')) messages.push(message)
  }
  t.mock.method(console, 'warn', record)
  t.mock.method(console, 'error', record)
  return messages
}

/** Returns a list that collects the path of each request, with its parameter max. */
export function recordRequests(t: TestContext): string[] {
  const paths: string[] = []
  const record = (message: unknown) => paths.push((message as { request: ClientRequest }).request.path.replace(/(&|\?request).*/, ''))
  subscribe('http.client.request.created', record)
  t.after(() => unsubscribe('http.client.request.created', record))
  return paths
}
