// Is type-checked and runs in the Prisma project of examples/tutorials/prisma.md.
import { execFileSync } from 'node:child_process'
import { createClient } from '@libsql/client'
import { PrismaBetterSqlite3 } from '@prisma/adapter-better-sqlite3'
import Database from 'better-sqlite3'
import { drizzle } from 'drizzle-orm/libsql'
import Fastify from 'fastify'
import { Hono } from 'hono'
import { Kysely, SqliteDialect } from 'kysely'
import { emit, once, verify, type AsyncConnection } from 'outlog'
import { makeEvent, sign, startOutbox } from 'outlog/testing'
import { expect, test } from 'vitest'
import { PrismaClient } from './generated/prisma/client.js'

type Body = (tx: AsyncConnection) => Promise<unknown>

/** Each library returns its connection outside a transaction, and a function that runs one. */
const libraries: Record<string, (path: string) => [AsyncConnection, (body: Body) => Promise<unknown>]> = {
  Prisma(path) {
    const prisma = new PrismaClient({ adapter: new PrismaBetterSqlite3({ url: 'file:' + path }) })
    return [prisma, (body) => prisma.$transaction(body)]
  },
  Kysely(path) {
    const db = new Kysely<object>({ dialect: new SqliteDialect({ database: new Database(path) }) })
    return [db, (body) => db.transaction().execute(body)]
  },
  'Drizzle on libsql'(path) {
    const db = drizzle(createClient({ url: 'file:' + path, timeout: 5000 }))
    return [db, (body) => db.transaction((tx) => tx.transaction(body))]
  },
  libsql(path) {
    const client = createClient({ url: 'file:' + path, timeout: 5000 })
    return [client, async (body) => {
      const tx = await client.transaction('write')
      try {
        return await body(tx).then((result) => tx.commit().then(() => result))
      } finally {
        tx.close()
      }
    }]
  },
}

for (const [library, connect] of Object.entries(libraries)) {
  test(`rows commit and roll back with a transaction of ${library}`, { timeout: 120_000 }, async (t) => {
    const outbox = await startOutbox(t, (path) => new Database(path))
    const [outside, transaction] = connect(outbox.database)
    const rollBack = (body: Body) => expect(transaction((tx) => body(tx).then(() => Promise.reject(new Error('rolled back'))))).rejects.toThrow('rolled back')
    expect(() => emit(outside, 'order', 1, 'Outside', {})).toThrow('there is no transaction')
    await rollBack((tx) => emit(tx, 'order', 1, 'RolledBack', {}))
    await expect(transaction((tx) => emit(tx, 'order', 1, 'Later', {}, { delay: 1 }))).rejects.toThrow('add `headers TEXT`')
    expect(await outbox.deliver()).toEqual([])

    outbox.db.exec('ALTER TABLE outbox ADD COLUMN headers TEXT')
    const id = '2026-03-04T05:06:07.000Z' // a library must not take it for a date
    await transaction((tx) => emit(tx, 'order', id, 'OrderPlaced', { text: "50% ? $1 'größer'" }, { headers: { tenant: 'a' } }))
    const events = await outbox.deliver()
    expect(events).toMatchObject([{ aggregate_id: id, payload: { text: "50% ? $1 'größer'" }, headers: { tenant: 'a' } }])

    await rollBack((tx) => once(tx, events[0]))
    for (const first of [true, false]) expect(await transaction((tx) => once(tx, events[0]))).toBe(first)

    const other = outbox.database + '-other'
    new Database(other).exec(execFileSync('npx', ['--no', '--', 'outlog', 'init'], { encoding: 'utf8' })).close()
    await connect(other)[1]((tx) => emit(tx, 'order', 1, 'Elsewhere', {}))
    await expect(outbox.deliver()).rejects.toThrow(/emit wrote to .*-other/)
  })
}

const secret = 'whsec_' + 'QUFB'.repeat(12)
const { headers, body } = sign(makeEvent('OrderPlaced', {}), secret)

test('verify reads a request of Hono', async () => {
  const app = new Hono().post('/', async (c) => c.json(await verify(c.req, secret)))
  expect(await (await app.request('/', { method: 'POST', headers, body })).json()).toEqual([JSON.parse(body)])
})

test('verify reads a raw request of Fastify, and explains a parsed one', async () => {
  const app = Fastify().post('/parsed', (request) => verify(request, secret))
  await app.register(async (plugin) => {
    plugin.addContentTypeParser('application/json', { parseAs: 'buffer' }, (_, body, done) => done(null, body))
    plugin.post('/raw', (request) => verify(request, secret))
  })
  expect((await app.inject({ method: 'POST', url: '/raw', headers, body })).json()).toEqual([JSON.parse(body)])
  expect((await app.inject({ method: 'POST', url: '/parsed', headers, body })).body).toContain('pass the raw body to verifyBody')
  await app.close()
})

/** Is only type-checked: an asynchronous library's once must not pass for a boolean. */
export async function types(db: ReturnType<typeof drizzle>): Promise<void> {
  // @ts-expect-error it is a promise
  await db.transaction(async (tx) => once(tx, makeEvent('OrderPlaced', {})) satisfies boolean)
}
