// A job ends early when its worker hands it back, when its lease is lost, and when it is cancelled.
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import { test, type TestContext } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import { Outage, PermanentError, RateLimited, work, type Event, type Handler } from 'outlog'
import { makeEvent } from 'outlog/testing'
import { recordReports, Service } from './service.js'

const oneAttempt = 'deliver: { jobs: { pull: true, attempts: 1 } }\n'
const untilAborted = (event: Event) => sleep(120_000, undefined, { signal: event.signal })

async function nextEvent(service: Service): Promise<Event> {
  const stop = new AbortController()
  const events: Event[] = []
  await work('jobs', (event) => events.push(event) && stop.abort(), { url: service.url, signal: stop.signal })
  return events[0]!
}

const endings: [name: string, handler: Handler, next: string][] = [
  ['throws the error of its signal', untilAborted, 'first'],
  ['wraps that error', (event) => untilAborted(event).catch(() => Promise.reject(new PermanentError())), 'first'],
  ['returns at the signal', (event) => once(event.signal!, 'abort'), 'first'],
  ['never reads the signal', () => sleep(500), 'second'],
]
for (const [name, handler, next] of endings) {
  test(`after grace, a job that ${name} is followed by the ${next} event`, async (t) => {
    recordReports(t)
    const service = await new Service(t, oneAttempt).start()
    service.emit('first', 'second')
    const stop = new AbortController()
    const wasLast: unknown[] = []

    await work('jobs', async (event) => {
      wasLast.push(event.last_attempt)
      stop.abort()
      try {
        await handler(event)
      } finally {
        wasLast.push(event.last_attempt)
      }
    }, { url: service.url, signal: stop.signal, grace: 0 })

    const { payload, attempt } = await nextEvent(service)
    assert.deepEqual([payload, attempt], [next, 1])
    if (next === 'first') assert.deepEqual(wasLast, [true, false])
  })
}

type Reply = [status: number, contentType: string, body: object | string]
const json = (body: object): Reply => [200, 'application/json', body]
const conflict = (body: object = {}): Reply => [409, 'application/problem+json', body]

/** Runs a worker against a server that hands out an event for each receipt, until it has accepted so many results. */
async function workWithFake(
  t: TestContext,
  options: { receipts: string[]; results: number; lease?: number },
  reply: (action: string, receipts: string[]) => Reply | undefined,
  handler: Handler,
): Promise<Record<string, unknown>[]> {
  const stop = new AbortController()
  const events = options.receipts.map((receipt) => ({ ...makeEvent('Job', receipt), receipt }))
  const results: Record<string, unknown>[] = []

  const respond = async (url: string, body: { receipts?: string[] }): Promise<Reply> => {
    const action = /\/jobs\/(\w+)/.exec(url)?.[1] ?? 'poll'
    const chosen = reply(action, body.receipts ?? [])
    if (chosen) return chosen
    if (['ack', 'nack'].includes(action) && results.push({ action, ...body }) === options.results) stop.abort()
    if (events.length === 0) await sleep(20)
    return json({ events: events.splice(0) })
  }
  const server = createServer((request, response) => {
    void text(request).then(async (body) => {
      const [status, type, answer] = await respond(request.url!, JSON.parse(body) as object)
      response.writeHead(status, { 'Content-Type': type }).end(typeof answer === 'string' ? answer : JSON.stringify(answer))
    })
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.after(() => server.close())

  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  await work('jobs', handler, { url, signal: stop.signal, concurrency: options.receipts.length, lease: options.lease ?? 60 })
  return results
}

test('only the cancelled job and the one without a lease are interrupted', async (t) => {
  recordReports(t)
  const interrupted = { cancelled: Promise.withResolvers<void>(), lost: Promise.withResolvers<void>() }
  const reply = (action: string, receipts: string[]) =>
    action === 'extend' && receipts.includes('lost') ? conflict({ cancelled: ['cancelled'] }) : undefined

  const results = await workWithFake(t, { receipts: ['cancelled', 'lost', 'sound'], results: 2 }, reply, async (event) => {
    const signal = event.signal!
    if (event.payload === 'sound') return Promise.all([interrupted.cancelled.promise, interrupted.lost.promise])
    await once(signal, 'abort')
    interrupted[event.payload as 'lost'].resolve()
  })

  assert.deepEqual(results.map(({ action, receipts }) => [action, receipts]), [['nack', ['cancelled']], ['ack', ['sound']]])
})

test("a result outlasts its lease and a proxy's refusals", async (t) => {
  const reports = recordReports(t)
  const refusals: Reply[] = [[404, 'text/plain', 'not found'], [200, 'text/html', '<p>Back soon'], [409, 'text/plain', ''], [502, 'text/plain', '']]

  const results = await workWithFake(t, { receipts: ['job'], results: 1, lease: 0.1 }, (action) => (action === 'ack' ? refusals.shift() : undefined), () => {})

  assert.deepEqual([results, reports.length], [[{ action: 'ack', receipts: ['job'] }], 1])
})

test('a handler reports a rate limit or an outage', async (t) => {
  const reports = recordReports(t)
  const errors = [new RateLimited(8), new RateLimited('2'), new RateLimited(null), new Outage(new Error('refused'))]

  const results = await workWithFake(t, { receipts: ['0', '1', '2', '3'], results: 4 }, () => undefined, (event) => {
    throw errors[Number(event.payload)]!
  })

  assert.deepEqual(results.map(({ receipts, outcome, after }) => [String(receipts), outcome, after]).sort(), [
    ['0', 'limit', '8000ms'], ['1', 'limit', '2000ms'], ['2', 'limit', undefined], ['3', 'outage', undefined],
  ])
  assert.match(reports.at(-1)!, /waits for its service: Outage: refused/)
})

test('the listener for signals stays until the job has ended', async (t) => {
  const service = await new Service(t, oneAttempt).start()
  service.emit('job')
  const before = process.listenerCount('SIGTERM')
  let during = 0

  await work('jobs', () => {
    process.emit('SIGTERM')
    during = process.listenerCount('SIGTERM')
  }, { url: service.url })

  assert.deepEqual([during, process.listenerCount('SIGTERM')], [before + 1, before])
})

test('an invalid grace is refused', async () => {
  for (const grace of [-1, NaN, '5' as never]) await assert.rejects(work('jobs', () => {}, { grace }), /invalid grace/)
})
