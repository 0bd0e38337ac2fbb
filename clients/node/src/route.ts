// Passes a test's request to the application, in whichever form the test has named that.
import { once } from 'node:events'
import { createServer, type RequestListener } from 'node:http'
import type { AddressInfo } from 'node:net'

/** A route of Next.js, which takes the request, or of SvelteKit, which takes an object that has it. */
export type FetchHandler = (request: Request & { request: Request }) => Response | Promise<Response>

export type App = RequestListener | FetchHandler | { fetch: FetchHandler } | string

/** Sends one request to the application. */
export type Call = (path: string, init: RequestInit & { signal: AbortSignal }) => Promise<Response>

/** Runs use with a function that sends a request to app. A function with one parameter is a Fetch handler. */
export async function withRoute<T>(app: App, use: (call: Call) => Promise<T>): Promise<T> {
  if (typeof app === 'function')
    return app.length === 1 ? use(direct(app as FetchHandler)) : withServer(app as RequestListener, use)
  if (typeof app === 'string' && /^http:\/\/[^/]+\/?$/.test(app)) return use(overHttp(app))
  if (typeof app === 'object' && typeof app?.fetch === 'function') return use(direct((request) => app.fetch(request)))
  throw new TypeError(
    'pass a listener of node:http, a Fetch handler, or an address like http://127.0.0.1:3000; ' +
      'the path comes from the target',
  )
}

function overHttp(origin: string): Call {
  return (path, init) => fetch(origin.replace(/\/$/, '') + path, { ...init, redirect: 'manual' })
}

function direct(handler: FetchHandler): Call {
  return async (path, init) => {
    const request = new Request('http://localhost' + path, init)
    const requestOrEvent = Object.assign(request, { request }) // fits both kinds of FetchHandler
    const response = await Promise.race([handler(requestOrEvent), once(init.signal, 'abort')])

    init.signal.throwIfAborted()
    if (!response || !('status' in response)) throw new TypeError('the Fetch handler has returned no Response')
    return response
  }
}

/** Serves a listener. One that throws or returns a Response would never answer, so the call fails at once. */
async function withServer<T>(
  listener: (...args: Parameters<RequestListener>) => unknown,
  use: (call: Call) => Promise<T>,
): Promise<T> {
  const advice = 'if it is a Fetch handler, pass { fetch: handler }'
  let fail: (error: Error) => void
  const serve = async (...args: Parameters<RequestListener>) => {
    try {
      const result = await listener(...args)
      if (result instanceof Response) fail(new TypeError(`the listener has returned a Response; ${advice}`))
    } catch (cause) {
      fail(new Error(`the listener has thrown ${String(cause)}; ${advice}`, { cause }))
    }
  }

  const server = createServer((...args) => void serve(...args)).listen(0, '127.0.0.1')
  await once(server, 'listening')

  const call = overHttp(`http://127.0.0.1:${(server.address() as AddressInfo).port}`)
  const callOrFail: Call = (path, init) =>
    new Promise((resolve, reject) => {
      fail = reject
      call(path, init).then(resolve, reject)
    })
  return use(callOrFail).finally(() => server.close().closeAllConnections())
}
