import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { test } from 'node:test'
import { VerificationError, verify, verifyBody } from 'outlog'
import { Webhook } from 'standardwebhooks'
import { Service } from './service.js'

test('verify accepts a real webhook', async (t) => {
  const server = createServer().listen(0, '127.0.0.1')
  t.after(() => server.close().closeAllConnections())
  await once(server, 'listening')
  const service = await new Service(t, `deliver: { crm: { webhook: 'http://127.0.0.1:${(server.address() as AddressInfo).port}' } }`).start()
  const secret = service.command('secret', 'crm')
  service.emit({ qty: 2 })
  const [request, response] = (await once(server, 'request')) as [IncomingMessage, ServerResponse]
  const events = await verify(request, secret)
  response.end()
  assert.deepEqual(events.map((e) => [e.event_id, e.payload]), [[request.headers['webhook-id'], { qty: 2 }]])
  await assert.rejects(verify(request, secret), /already been read/)
})

const secret = 'whsec_' + 'QUFB'.repeat(12)

/** Signs with the specification's own library. The first signature stands for an older secret. */
function signed(body: string, ageSeconds = 0) {
  const at = new Date(Date.now() - ageSeconds * 1000)
  return {
    'webhook-id': 'id',
    'webhook-timestamp': String(Math.floor(at.getTime() / 1000)),
    'webhook-signature': 'v1,old ' + new Webhook(secret).sign('id', at, body),
  }
}

test('verify agrees with Standard Webhooks, and returns a batch', async () => {
  const batch = [{ event_id: 'a', payload: 'é' }, { event_id: 'b', payload: 2 }]
  const body = JSON.stringify(batch)
  const headers = signed(body)
  assert.deepEqual(await verify(new Request('http://localhost/', { method: 'POST', headers, body }), secret), batch)
  assert.deepEqual(verifyBody(body, Object.fromEntries(Object.entries(headers).map(([name, value]) => [name.toUpperCase(), value])), secret), batch)
  assert.throws(() => verifyBody(batch as never, headers, secret), /not raw/)
  for (const forged of [
    () => verifyBody(body + ' ', headers, secret),
    () => verifyBody(body, headers, 'whsec_' + 'QkJC'.repeat(12)),
    () => verifyBody(body, {}, secret),
    () => verifyBody(body, { ...headers, 'webhook-id': 'other' }, secret),
    () => verifyBody(body, signed(body, 600), secret),
    () => verifyBody(body, signed(body, -600), secret),
  ]) {
    assert.throws(forged, VerificationError)
  }
  await assert.rejects(verify(new Request('http://localhost/', { method: 'POST', headers, body: new Uint8Array(17 << 20) }), secret), /too large/)
  for (const invalid of ['', 'whsec_', undefined as never]) assert.throws(() => verifyBody(body, headers, invalid), /invalid secret/)
  assert.throws(() => verifyBody('{"text":"hi"}', signed('{"text":"hi"}'), secret), /not an event/)
})
