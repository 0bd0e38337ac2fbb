import assert from 'node:assert/strict'
import { existsSync, writeFileSync } from 'node:fs'
import type { RequestListener } from 'node:http'
import { createRequire } from 'node:module'
import { test } from 'node:test'
import Database from 'better-sqlite3'
import { emit, PermanentError, RetryAfter, verify, verifySignature } from 'outlog'
import { makeEvent, sign, startOutbox } from 'outlog/testing'
import { Webhook } from 'standardwebhooks'

const open = (path: string) => new Database(path)
const secret = (process.env.CRM_SECRET = 'whsec_' + 'QUFB'.repeat(12))

function add(db: Database.Database, ...payloads: unknown[]) {
  db.transaction(() => payloads.forEach((payload) => emit(db, 'order', 1, 'OrderPlaced', payload)))()
}

const app: RequestListener = (request, response) => {
  const parts: Buffer[] = []
  request.on('data', (part: Buffer) => parts.push(part)).on('end', () => {
    try {
      verifySignature(Buffer.concat(parts), request.headers, secret)
      response.writeHead(request.url?.startsWith('/hook') ? 204 : 404).end()
    } catch {
      response.writeHead(401).end()
    }
  })
}

test('send runs the target of the project', async (t) => {
  const outbox = await startOutbox(t, open)
  const config = outbox.database + '.yaml'
  writeFileSync(config, `notify: env:MISSING
deliver:
  crm: { webhook: "https://crm.invalid/hook?a=1", secrets: env:CRM_SECRET, when: .payload > 500, body: "{total: .payload}" }
  rest: { webhook: "https://crm.invalid/{aggregate_id}", method: PUT }
  large: { pull: true, when: .payload > 500 }
  batched: { webhook: "https://crm.invalid/hook", batch: 10 }`)
  add(outbox.db, 1, 700)
  assert.deepEqual((await outbox.send('crm', app, { config })).map((r) => [r.path, r.body]), [['/hook?a=1', '{"total":700}']])
  assert.deepEqual(await outbox.send('crm', app, { config }), [])
  for (let i = 0; i < 2; i++) await assert.rejects(outbox.send('batched', app, { config }), /answered with 401; if the target has no `secrets`/)
  const batches = await Promise.all((await outbox.send('batched', app, { config, secret })).map((request) => verify(request, secret)))
  assert.deepEqual(batches.flat().map((e) => e.payload), [1, 700])
  assert.deepEqual((await outbox.deliver(undefined, { config, target: 'large' })).map((e) => e.payload), [700])
  const onlyPut: RequestListener = (request, response) => response.writeHead(request.method === 'PUT' ? 204 : 405).end()
  const both = await Promise.allSettled([1, 2].map(() => outbox.send('rest', undefined, { config, secret })))
  assert.match(String(both.find((result) => result.status === 'rejected')?.reason), /await it first/)
  assert.deepEqual((await outbox.send('rest', onlyPut, { config })).map((r) => r.path), ['/1', '/1'])
  await assert.rejects(outbox.deliver(undefined, { config, target: 'crm' }), /test it with send/)
})

test('rows that outlog cannot see are an error', async (t) => {
  for (const path of [':memory:', 'file:./test.db', undefined as never]) await assert.rejects(startOutbox(t, path), /needs the path of an existing database/)
  await assert.rejects(startOutbox(t, () => new Database(':memory:')), /must connect to the path/)

  const owner = await startOutbox(open)
  const outbox = await startOutbox(t, owner.database)
  const memory = new Database(':memory:').exec('CREATE TABLE outbox (aggregate_type, aggregate_id, type, payload)')
  const commonJS = createRequire(import.meta.url)('outlog') as typeof import('outlog')
  memory.transaction(() => commonJS.emit(memory, 'order', 1, 'OrderPlaced', {}))()
  await assert.rejects(outbox.deliver(), /emit wrote to a database in memory/)
  owner.db.exec('BEGIN')
  add(owner.db, 1)
  await assert.rejects(outbox.deliver(), /a transaction on .* is still open/)
  owner.db.exec('COMMIT')
  assert.equal((await outbox.deliver()).length, 1)
  owner.db.exec('DROP TABLE outbox')
  await assert.rejects(outbox.deliver(), /table outbox/)
  owner.close()
  assert.equal(existsSync(owner.database), false)
})

test('deliver counts attempts as outlog does', async (t) => {
  const outbox = await startOutbox(t, open)
  add(outbox.db, 1)
  const errors = [new Error('failed'), new RetryAfter(3600), new PermanentError()]
  const attempts: unknown[] = []
  await assert.rejects(outbox.deliver((event) => attempts.push(event.attempt) && Promise.reject(errors.shift()!), { attempts: 10 }), PermanentError)
  assert.deepEqual(attempts, [1, 2, 2])
})

test('a signed request passes verify and Standard Webhooks', async () => {
  const events = [1, 2].map((qty) => makeEvent('OrderPlaced', { qty }, { aggregate_id: '7' }))
  assert.notEqual(events[0]!.event_id, events[1]!.event_id)
  assert.deepEqual((await verify(sign(events, secret), secret)).map((e) => [e.aggregate_id, e.payload]), [['7', { qty: 1 }], ['7', { qty: 2 }]])
  const { body, headers } = sign(events[0]!, secret)
  assert.deepEqual(new Webhook(secret).verify(body, headers), JSON.parse(body))
  await assert.rejects(verify({ headers } as never, secret), /unsupported request/)
})

test('send calls a Fetch handler, and the target judges its response', async (t) => {
  const outbox = await startOutbox(t, open)
  const config = outbox.database + '.yaml'
  writeFileSync(config, `deliver:
  crm: { webhook: "https://crm.invalid/hook", secrets: env:CRM_SECRET, success: .body.ok == true }
  chat: { webhook: "env:MISSING", body: "{text: .type}" }`)
  const next = async (request: Request) => Response.json({ ok: (await verify(request, secret)).length === 1 })
  const svelte = ({ request }: { request: Request }) => next(request)
  for (const route of [next, svelte, { fetch: next }]) {
    add(outbox.db, 1)
    assert.equal((await outbox.send('crm', route, { config })).length, 1)
  }
  add(outbox.db, 1)
  const refuses = () => Response.json({ ok: false })
  await assert.rejects(outbox.send('crm', refuses, { config }), /pass \{ fetch: handler \}/)
  await assert.rejects(outbox.send('crm', { fetch: refuses }, { config }), /the success expression does not accept/)
  assert.equal((await outbox.send('chat', undefined, { config }))[0]?.body, '{"text":"OrderPlaced"}')
})

test('ahead releases delayed events once', async (t) => {
  const outbox = await startOutbox(t, open)
  const db = outbox.db
  db.exec('ALTER TABLE outbox ADD COLUMN headers TEXT')
  const remind = db.transaction(() => emit(db, 'reminder', 1, 'Due', {}, { delay: 3600 }))
  remind()
  await assert.rejects(outbox.deliver({ ahead: 60 } as never), /deliver\(undefined, options\)/)
  await assert.rejects(outbox.deliver(remind, { ahead: NaN }), /invalid ahead/)
  assert.equal((await outbox.deliver(remind, { ahead: 3000 })).length, 0)
  assert.equal((await outbox.deliver(remind, { ahead: 3600 })).length, 1)
  assert.equal((await outbox.deliver(remind)).length, 0)
})

test('a reminder is moved', async (t) => {
  const outbox = await startOutbox(t, (path) => new Database(path), { headers: true })
  const { db } = outbox
  for (const payload of ['first', 'moved']) db.transaction(() => emit(db, 'reminder', 1, 'Due', payload, { delay: 3600, supersedes: true }))()
  assert.deepEqual((await outbox.deliver(undefined, { ahead: 3600 })).map((event) => event.payload), ['moved'])
})
