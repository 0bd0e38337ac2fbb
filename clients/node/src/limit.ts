// Stops a handler at its target's timeout.
import type { Runner } from './attempt.js'
import type { Event } from './event.js'

const giveUpSeconds = 10 // how long a handler may take to end after its timeout

/**
 * Runs an attempt, and aborts the event's signal after so many seconds. It gives up a handler that ignores that.
 * Without seconds, there is no limit.
 */
export async function runLimited<Payload>(runner: Runner<Payload>, event: Event<Payload>, seconds?: number): Promise<void> {
  if (!seconds) return runner.run(event)

  const limit = new AbortController()
  Object.defineProperty(event, 'signal', { value: limit.signal }) // JSON.stringify leaves it out.
  const error = new Error(`the handler did not finish within the target's timeout of ${seconds} s`)

  let timer: ReturnType<typeof setTimeout> | undefined
  const givenUp = new Promise<never>((_, reject) => {
    timer = setTimeout(() => {
      const abandoned = new Error(`${error.message}, and may still be running, because it ignores event.signal`)
      timer = setTimeout(reject, giveUpSeconds * 1000, abandoned)
      limit.abort(error)
    }, seconds * 1000)
  })
  givenUp.catch(() => {}) // The handler may have ended by then.

  try {
    await runner.run(event, givenUp)
  } finally {
    clearTimeout(timer)
  }
}
